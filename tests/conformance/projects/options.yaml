x-report: &report
  image: synod-test:entrypoint  # it writes "image" and its arguments to /out/$NAME
  volumes: [./out:/out]

services:
  private:
    image: synod-test:1
    init: true
    command: [sh, -c, "echo hello > /tmp/index.html; exec httpd -f -p 80 -h /tmp"]
    ports: ["127.0.0.1:$PRIVATE_PORT:80", "$PUBLIC_PORT:80"]
  inherited: {<<: *report, environment: {NAME: inherited}, command: [a, b]}
  emptied: {<<: *report, entrypoint: [], command: [sh, -c, "echo own > /out/emptied"]}
  replaced: {<<: *report, entrypoint: [sh, -c, "echo $$0 > /out/replaced"], command: [argument]}
  limited:
    <<: *report
    cpus: 0.25
    pids_limit: 30
    mem_limit: 64m
    ulimits: {nofile: 500}
    entrypoint:
      - sh
      - -c
      - |
        cd /sys/fs/cgroup
        echo $$(cat cpu.max pids.max memory.max || cat cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us pids/pids.max \
          memory/memory.limit_in_bytes; ulimit -n) > /out/limited
  given:
    <<: *report
    group_add: ["77"]
    secrets: [key]
    configs: [{source: text, target: /etc/app/text, uid: "5", gid: "6", mode: 0440}]
    entrypoint:
      - sh
      - -c
      - echo $$(id -G; cat /run/secrets/key; echo; cat /etc/app/text; stat -c %u:%g:%a /etc/app/text) > /out/given
  stopped:
    <<: *report
    stop_signal: SIGUSR1
    entrypoint: [sh, -c, "trap 'echo USR1 > /out/stopped; exit' USR1; echo up > /out/stopped; sleep 600 & wait"]

secrets:
  key: {environment: KEY}
configs:
  text:
    content: |
      release $RELEASE
