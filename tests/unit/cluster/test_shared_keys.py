"""Every node can write Consul's keys below `service/`, so the cluster must not depend on them."""

import http.server
import json
import re
import threading
from pathlib import Path

from omega.cluster.consul import policies, transfer
from omega.cluster.consul.client import Client

ROOT = Path(__file__).resolve().parents[3]


def files_with(pattern):
    """Return the files of the cluster's own code that match. `_modules/consul.py` is for the owner's keys."""
    folders = ("_pillar", "_states", "_modules", "_utils", "bootstrap/rpiomega", "salt")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.is_file()]
    sources = [path for path in paths if path.suffix != ".pyc" and path != ROOT / "_modules/consul.py"]
    return {str(path.relative_to(ROOT)) for path in sources if re.search(pattern.encode(), path.read_bytes())}


def test_the_cluster_names_no_shared_key_and_reads_all_keys_only_to_keep_them():
    assert files_with(rf"""(["' ]|kv/){policies.SHARED}|policies\.SHARED""") == {
        "_utils/omega/cluster/consul/policies.py"
    }
    assert files_with(r"""/v1/kv/["'?]|client\.list\(["']["']""") == {
        "_utils/omega/cluster/consul/transfer.py",
        "_utils/omega/master/recovery/rebuild.py",
        "_utils/omega/master/recovery/consul.py",  # replaces no keys without `force`
    }


def test_a_key_that_no_url_can_name_neither_stops_a_rebuild_nor_becomes_another_key(tmp_path, caplog):
    """A transaction can store such a key. Consul is a fake that accepts every write."""
    written = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_PUT(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            written.append(self.path.partition("?")[0])
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"true")

    keys = ["service/../rpiomega/swarm/record", "service//a", "service/leader"]
    (tmp_path / transfer.FILE).write_text(json.dumps([{"Key": key, "Value": "eA==", "Flags": 0} for key in keys]))
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            transfer.import_keys(Client(f"http://127.0.0.1:{server.server_port}", None, 10), str(tmp_path))
        finally:
            server.shutdown()
    assert written == ["/v1/kv/service/leader"]
    assert keys[0] in caplog.text
    assert not (tmp_path / transfer.FILE).exists()
