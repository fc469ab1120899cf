"""Which results of a drill's file check count as corruption."""

import contextlib
import sqlite3

import pytest

from omega.backup.restore import check


@pytest.mark.parametrize(
    ("table", "damaged"),
    [
        ("t (x text collate icu_root primary key)", False),
        ("t (x text check (f(x)))", False),
        ("t (x text primary key)", True),
    ],
)
def test_an_application_specific_database_is_not_reported_as_corrupt(tmp_path, table, damaged):
    path = tmp_path / "app.db"
    with contextlib.closing(sqlite3.connect(path)) as database:
        database.create_collation("icu_root", lambda a, b: (a > b) - (a < b))
        database.create_function("f", 1, lambda x: 1, deterministic=True)
        database.execute(f"create table {table}")
        database.executemany("insert into t values (?)", [(str(number),) for number in range(2000)])
        database.commit()
    if damaged:
        path.write_bytes(path.read_bytes()[:8192] + b"x" * 4096 + path.read_bytes()[12288:])
    with pytest.raises(check.RestoreError, match="is damaged") if damaged else contextlib.nullcontext():
        check.validate_files("volume:app", str(tmp_path), ["/"])
