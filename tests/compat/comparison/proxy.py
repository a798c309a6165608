"""An nginx in front of each server, with its default treatment of paths: it decodes them, and merges slashes."""

import subprocess
from collections.abc import Iterable
from pathlib import Path

PORT = 8080


def start(directory: Path, hosts: Iterable[str]) -> subprocess.Popen[bytes]:
    paths = "".join(f"{kind}_temp_path nginx;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    servers = "".join(
        f"server {{ listen {host}:{PORT} backlog=4096; location / {{ proxy_pass http://{host}:8500/; }} }}" for host in hosts
    )
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events { worker_connections 8192; }"
        f"http {{ access_log off; client_max_body_size 0; proxy_read_timeout 10m; {paths} {servers} }}"
    )
    return subprocess.Popen(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "nginx.log"], stdin=subprocess.DEVNULL)
