"""The lab's Consul when several tests ensure for it at once."""

import os
import subprocess
import sys

GO = """#!/bin/sh
while [ "$1" != -o ]; do [ "$1" != get ] || exit 0; shift; done
ls go.mod > /dev/null && echo built >> "$LOG" && cp /bin/true "$2"
"""


def test_concurrent_callers_share_one_build(tmp_path):
    """With a stand-in for the Go toolchain, which takes minutes."""
    (tmp_path / "go").write_text(GO)
    (tmp_path / "go").chmod(0o755)
    own = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "RPIOMEGA_CACHE": str(tmp_path / "cache")}
    environment = {**os.environ, **own, "RPIOMEGA_CONSUL_FROM_SOURCE": "1", "LOG": str(tmp_path / "log")}
    command = [sys.executable, "-m", "rpiomega_lab.consul", "binary"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    runs = [subprocess.Popen(command, env=environment, **pipes) for _ in range(3)]
    outputs = [run.communicate(timeout=120) for run in runs]
    assert [run.returncode for run in runs] == [0, 0, 0], outputs
    assert {out for out, _ in outputs} == {outputs[0][0]}
    assert (tmp_path / "log").read_text() == "built\n"


def ensure(tmp_path, program):
    """Run `binary.ensure()` with RPIOMEGA_CONSUL set to `program`."""
    environment = {**os.environ, "RPIOMEGA_CACHE": str(tmp_path / "cache"), "RPIOMEGA_CONSUL": str(program)}
    code = "from rpiomega_lab.consul import binary; found = binary.ensure(); print(found.path, found.version)"
    return subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True, check=False)


def test_the_binary_from_the_environment_is_used_with_its_version(tmp_path):
    program = tmp_path / "consul"
    program.write_text("#!/bin/sh\necho 'Consul v1.22.7+ent'\n")
    program.chmod(0o755)
    assert ensure(tmp_path, program).stdout == f"{program} 1.22.7\n"


def test_a_binary_that_is_not_consul_is_rejected(tmp_path):
    for program in ("/bin/true", "/none"):
        done = ensure(tmp_path, program)
        assert f"LabError: RPIOMEGA_CONSUL={program} " in done.stderr, done
