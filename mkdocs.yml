# The site of `make docs`. Its navigation comes from docs/README.md, by the hooks.
site_name: Synod
site_dir: build/site
use_directory_urls: false
hooks: [scripts/mkdocs_hooks.py]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  features: [navigation.footer, search.highlight]
  palette:
    - {media: "(prefers-color-scheme)"}  # follow the system, or the scheme of the first visit would stay
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}

markdown_extensions:
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}  # GitHub's anchors
  - pymdownx.highlight
  - pymdownx.superfences
