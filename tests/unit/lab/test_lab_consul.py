"""The Consul binary that RPIOMEGA_CONSUL names."""

import os
import subprocess
import sys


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
