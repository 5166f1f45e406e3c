# The writer adds its release to each volume, and the reader reports what it finds there.
services:
  writer:
    image: synod-test:1
    init: true
    command: [sh, -c, "for f in /named/f /anonymous/f /memory/f; do echo $RELEASE >> $$f; done; exec sleep 600"]
    healthcheck: {test: "test -s /memory/f", interval: 200ms, retries: 100}
    volumes: ["data:/named", /anonymous]
    tmpfs: ["/memory:size=1m"]
  second:
    image: synod-test:1
    command: [sh, -c, "echo second > /more/f"]
    volumes: ["more:/more"]
  reader:
    image: synod-test:1
    command: [sh, -c, "echo $$(cat /data/f /more/f; touch /data/g || echo read-only) > /out/named-$RELEASE"]
    volumes: ["data:/data:ro", "more:/more", ./out:/out]
    depends_on: {writer: {condition: service_healthy}, second: {condition: service_completed_successfully}}
  borrower:
    image: synod-test:1
    command: [sh, -c, "echo $$(cat /anonymous/f) > /out/anonymous-$RELEASE"]
    volumes: [./out:/out]
    volumes_from: [writer]
    depends_on: {writer: {condition: service_healthy}}

volumes: {data: , more: }
