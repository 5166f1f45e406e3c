"""A shop with PostgreSQL, as a Compose project, and visitors who order all the time."""

import io
import itertools
import re
import subprocess
import tarfile
import threading
from collections import Counter, defaultdict
from pathlib import Path

import httpx

from tests.dockerd import image_tar

HOST = "shop.example"
BETWEEN_REQUESTS_S = 0.05

COMPOSE = """
services:
  db:
    image: {registry}/${{DB:-postgres}}:1
    command: [sh, /start.sh]
    user: nobody
    environment: {{PGDATA: /data, PGHOST: /tmp, PGUSER: postgres}}
    volumes: ["data:/data", "./start.sh:/start.sh:ro"]
    healthcheck: {{test: [CMD, pg_isready], interval: 5s}}
    stop_signal: SIGINT
    restart: always
  web:
    image: {registry}/${{WEB:-web}}:1
    command: [sh, -c, "httpd -h /www; trap exit TERM; sleep 86400 & wait"]
    environment: {{RELEASE: "1", PGHOST: db, PGUSER: postgres, PGCONNECT_TIMEOUT: "10"}}
    volumes: ["./www:/www:ro"]
    ports: ["${{PORT:-80}}"]
    depends_on: {{db: {{condition: service_healthy}}}}
    restart: always
volumes:
  data:
"""
FILES = {
    "start.sh": """set -e
if [ ! -e /data/PG_VERSION ]; then
    initdb -U postgres -A trust
    echo host all all all trust >> /data/pg_hba.conf
    echo 'create table orders (number int)' | postgres --single postgres
fi
exec postgres -h '*' -k /tmp -c jit=off
""",
    "www/index.html": "open\n",
    "www/cgi-bin/order": """#!/bin/sh
psql -qc "insert into ${TABLE:-orders} values ($QUERY_STRING)" || echo Status: 500 Failed
printf 'Content-Type: text/plain\\n\\n%s' $RELEASE
""",
    "www/cgi-bin/orders": "#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'; psql -Atc 'table orders'\n",
}


def postgres_tar():
    """Return the files of an image: busybox, and this machine's PostgreSQL with its libraries."""
    top = max(Path("/usr/lib/postgresql").iterdir())
    programs = [top / "bin" / name for name in ("postgres", "initdb", "psql", "pg_isready", "pg_basebackup")]
    libraries = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", *programs], text=True))
    shared = [top / "lib/plpgsql.so", top / "lib/dict_snowball.so", f"/usr/share/postgresql/{top.name}"]
    packed = io.BytesIO(image_tar())
    with tarfile.open(fileobj=packed, mode="a", dereference=True) as tar:
        for path in (*programs, *sorted(set(libraries)), *shared, "/usr/share/zoneinfo/UTC"):
            tar.add(path)
        for program in programs:
            link = tarfile.TarInfo(f"bin/{program.name}")
            link.type, link.linkname = tarfile.SYMTYPE, str(program)
            tar.addfile(link)
        data = tarfile.TarInfo("data")
        data.type, data.mode, data.uid, data.gid = tarfile.DIRTYPE, 0o700, 65534, 65534
        tar.addfile(data)
    return packed.getvalue()


class Visitors:
    """They take the ``addresses`` in turn, follow a redirect to HTTPS, and never try again."""

    def __init__(self, addresses, trust):
        self.addresses, self.chapter = addresses, "before"
        self.answers = defaultdict(Counter)
        """By the chapter in which they came, how often each scheme, status and release did."""
        self.orders = []
        """Those that were confirmed."""
        self.in_a_row = 0
        self._browser = httpx.Client(verify=trust, trust_env=False, timeout=30)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._order)
        self._thread.start()

    def get(self, address, path):
        options = {"headers": {"Host": HOST, "Connection": "close"}, "extensions": {"sni_hostname": HOST}}
        response = self._browser.get(f"http://{address}{path}", **options)
        if response.is_redirect:
            return self._browser.get(response.headers["Location"].replace(HOST, address), **options)
        return response

    def failures(self):
        return {
            chapter: failed
            for chapter, answers in self.answers.items()
            if (failed := {answer: count for answer, count in answers.items() if answer[1] != 200})
        }

    def close(self):
        self._closed.set()
        self._thread.join()
        self._browser.close()

    def _order(self):
        for number in itertools.count():
            if self._closed.wait(BETWEEN_REQUESTS_S):
                return
            addresses = self.addresses
            try:
                response = self.get(addresses[number % len(addresses)], f"/cgi-bin/order?{number}")
                answer = response.url.scheme, response.status_code, response.text[:20]
            except httpx.TransportError as error:
                answer = "", 0, repr(error)
            self.answers[self.chapter][answer] += 1
            self.in_a_row = self.in_a_row + 1 if answer[1] == 200 else 0
            if answer[1] == 200:
                self.orders.append(number)
