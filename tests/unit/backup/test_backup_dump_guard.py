"""A database dump that fails or is truncated is detected."""

import subprocess

import pytest

from omega.backup import dump


@pytest.mark.parametrize(
    ("head", "tail", "cut"),
    [
        (
            b"--\n-- PostgreSQL database dump\n--\n",
            b"--\n-- PostgreSQL database dump complete\n--\n\n\\unrestrict x\n",
            False,
        ),
        (b"--\n-- PostgreSQL database dump\n--\n", b"COPY public.notes (id) FROM stdin;\n1\n", True),
        # The end of one database is not that of the cluster.
        (b"--\n-- PostgreSQL database cluster dump\n", b"-- PostgreSQL database dump complete\n", True),
        (
            b"/*M!999999\\- enable the sandbox mode */ \n-- MariaDB dump 10.19",
            b"-- Dump completed on 2026-11-28\n",
            False,
        ),
        (b"-- MySQL dump 10.13", b"INSERT INTO `t` VALUES (1),", True),
        (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n", b"\nROLLBACK; -- due to errors\n", True),
        (b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n", b"\nCOMMIT;\n", False),
        (b"\x1f\x8b whatever a program of the owner writes", b"\x00", False),
    ],
)
def test_a_truncated_dump_is_rejected(head, tail, cut):
    assert dump.is_truncated(head, tail) is cut


@pytest.mark.parametrize(
    ("command", "shell", "code"),
    [
        ("false | cat", "bash", 1),
        ("false | cat", "dash", 97),
        ("true | cat", "bash", 0),
        ("false || true", "dash", 0),
        ("echo 'a|b' \"c|d\" e\\|f", "dash", 0),
        ("false; true", "dash", 1),
    ],
)
def test_a_failure_early_in_a_pipeline_or_list_is_detected(command, shell, code):
    assert subprocess.run([shell, *dump.dump_argv(command)[1:]], capture_output=True, check=False).returncode == code


def test_a_json_list_is_run_unchanged():
    assert dump.dump_argv('["sh", "-c", "a | b"]') == ["sh", "-c", "a | b"]
