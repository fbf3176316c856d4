#!/usr/bin/env python3
"""Keeps a SQLite table equal to a cluster, exactly once, however often it is killed.

    feed_to_sqlite.py copy.db BACKUP_URL [flags of `pontoon feed`]

Each batch is one transaction, which also saves the feed's position. A value is stored as the feed's JSON, and is NULL for a stream or a
value above 256 KiB.
"""
import base64
import json
import sqlite3
import subprocess
import sys

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE IF NOT EXISTS keys (db INTEGER, key, type TEXT, value TEXT, expires INTEGER, PRIMARY KEY (db, key));
CREATE TABLE IF NOT EXISTS position (id INTEGER PRIMARY KEY, at TEXT);
"""


def follow(database: sqlite3.Connection, arguments: list[str]) -> int:
    saved = database.execute("SELECT at FROM position").fetchone()
    # Until the first batch is committed, the table is empty, so any position will do.
    start = ["--after", saved[0]] if saved else ["--from", "now"]
    with subprocess.Popen(["pontoon", "feed", *arguments, *start], stdout=subprocess.PIPE) as feed:
        for line in feed.stdout or []:
            if not line.endswith(b"\n"):
                break  # the feed was killed in the middle of a line
            change = json.loads(line)
            if "resolved" in change:
                database.execute("REPLACE INTO position VALUES (1, ?)", [change["at"]])
                database.commit()
                continue
            key = change["key"] if isinstance(change["key"], str) else base64.b64decode(change["key"]["base64"])
            if "removed" in change:
                database.execute("DELETE FROM keys WHERE db = ? AND key = ?", [change["db"], key])
            else:
                value = json.dumps(change["value"]) if "value" in change else None
                row = [change["db"], key, change["type"], value, change["expires"]]
                database.execute("REPLACE INTO keys VALUES (?, ?, ?, ?, ?)", row)
    database.rollback()
    return feed.returncode


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    connection = sqlite3.connect(sys.argv[1])
    connection.executescript(SCHEMA)
    sys.exit(follow(connection, sys.argv[2:]))
