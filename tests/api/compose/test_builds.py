"""What ``build:`` asks of `docker build`."""

import pytest

from synod.compose.builds import builds_of, with_images
from synod.compose.load import File, Source, load
from synod.files.shape import Unfit


def model(text):
    return load([File("f", text.encode())], Source("/shop", {"TOKEN": "t"})).model


def test_every_key_becomes_an_option_or_a_note():
    [build] = builds_of(
        model("""
        services:
          Web:
            platform: linux/arm64
            build: {context: app, dockerfile: ../D, target: t, args: [A=1], labels: {l: v}, no_cache: true,
              extra_hosts: ["h:192.0.2.1"], ulimits: {nofile: {soft: 1, hard: 2}}, secrets: [a, b],
              sbom: true}
        secrets: {a: {file: "./a,b"}, b: {environment: TOKEN}}""")
    )
    assert (build.tag, build.context, build.can_pull) == ("shop-web", "/shop/app", False)
    assert build.options == (
        *("--file=/shop/app/../D", "--target=t", "--no-cache", "--add-host=h=192.0.2.1", "--build-arg=A=1"),
        *("--label=l=v", "--ulimit=nofile=1:2", "--platform=linux/arm64"),
        *('--secret="id=a","src=/shop/a,b"', '--secret="id=b",env=SYNOD_BUILD_SECRET_1'),
    )
    assert build.secrets == {"SYNOD_BUILD_SECRET_1": "t"}
    assert build.notes == ("services.Web.build.sbom is ignored",)


def test_a_base_is_built_first_and_others_get_the_image_that_they_name():
    given = model("""services:
      web: {build: {dockerfile_inline: FROM base, additional_contexts: {base: "service:base"}}}
      base: {build: ., image: app}
      worker: {image: "app:latest", pull_policy: never}
      db: {image: "app:2"}""")
    base, web = builds_of(given)
    assert base.can_pull and web.options == ("--file=-", "--build-context=base=docker-image://app")
    services = with_images(given, [(base, "B"), (web, "W")])["services"]
    assert [each["image"] for each in services.values()] == ["W", "B", "B", "app:2"]
    assert not any(each.keys() & {"build", "pull_policy"} for each in services.values())


@pytest.mark.parametrize(
    ("build", "error"),
    [
        ("{platforms: [linux/amd64, linux/arm64]}", "one image is built"),
        ("{additional_contexts: [a=service:none]}", "no service 'none' is built"),
        ("{additional_contexts: [a=service:web]}", "in a cycle"),
        ("{secrets: [unset]}", "neither a file nor a variable"),
    ],
)
def test_what_cannot_be_built(build, error):
    with pytest.raises(Unfit, match=error):
        builds_of(model(f"services: {{web: {{build: {build}}}}}\nsecrets: {{unset: {{environment: UNSET}}}}"))
