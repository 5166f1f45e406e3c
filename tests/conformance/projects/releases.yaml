# Each start adds a line: the release, whether its image is the newer one, and how its key is protected.
x-app: &app
  init: true
  restart: always
  command: [sh, -c, "echo $RELEASE-$$(cat /version || echo old)-$$(stat -c %a /key) >> /out/$$NAME; exec sleep 600"]
  volumes: [./out:/out, "./key:/key:ro"]
services:
  plain: {<<: *app, image: "$PLAIN", environment: {NAME: plain}}
  always: {<<: *app, image: "$ALWAYS", environment: {NAME: always}, pull_policy: always}
