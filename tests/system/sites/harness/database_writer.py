"""Writes numbered rows to the PostgreSQL server of a connection string, until its input ends.

Like an application's pool, it keeps a connection that refuses writes, and reconnects only when that has ended.
It prints each committed row's number, the number of its connection, and the server's address.
"""

import importlib
import itertools
import select
import sys

# Only the site that runs this program installs the driver, so the type checker must not look for it.
psycopg2 = importlib.import_module("psycopg2")

INTERVAL_S = 0.1


def main() -> None:
    connection, connections = None, 0
    for number in itertools.count():
        if select.select([sys.stdin], [], [], INTERVAL_S)[0]:
            return

        try:
            if connection is None or connection.closed:
                connection = psycopg2.connect(sys.argv[1])
                connection.autocommit = True
                connections += 1

            cursor = connection.cursor()
            cursor.execute("INSERT INTO written VALUES (%s) RETURNING host(inet_server_addr())", [number])
            print("row", number, connections, cursor.fetchone()[0], flush=True)
        except psycopg2.Error as error:
            print("error", str(error).splitlines()[0], flush=True)


if __name__ == "__main__":
    main()
