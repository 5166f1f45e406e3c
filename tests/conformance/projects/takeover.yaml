# Each start adds its release to both volumes, and reports what they hold.
services:
  db:
    image: synod-test:1
    init: true
    restart: always
    command: [sh, -c, "for v in named anonymous; do echo $RELEASE >> /$$v/f; cp /$$v/f /out/$$v; done; exec sleep 600"]
    volumes: ["data:/named", /anonymous, ./out:/out]
volumes: {data: }
