"""A shop that takes orders. PostgreSQL has each order, and Redis only wakes the worker."""

import contextlib
import signal
import sys
import threading
import time
from collections.abc import Iterable
from pathlib import Path
from wsgiref.types import StartResponse, WSGIEnvironment

import psycopg
import redis
import waitress

ITEM_BYTES_MAX = 1000
# A node without power closes no connection, so every wait needs a time limit.
TIME_LIMITS = "tcp_user_timeout=5000 keepalives_idle=2 keepalives_interval=1 keepalives_count=3"

connections = threading.local()


def is_connected() -> bool:
    """Tests the thread's connection, because a failover may have ended it while it was idle."""
    if not hasattr(connections, "own"):
        return False
    try:
        connections.own.execute("")
    except psycopg.Error:
        connections.own.close()
    return not connections.own.closed


def query(sql: str, *values: object) -> list[tuple[object, ...]]:
    """Commits one statement on the primary. After an error, its outcome is unknown, so it is not repeated."""
    if not is_connected():
        password = Path("/run/secrets/app_password").read_text()
        connections.own = psycopg.connect(TIME_LIMITS, user="shop", password=password, autocommit=True)
    try:
        cursor = connections.own.execute(sql, values)
        return list(cursor) if cursor.description else []
    except psycopg.Error:
        # The server may have become a replica.
        connections.own.close()
        raise


def queue(timeout: float) -> redis.Redis:
    return redis.Redis("redis", socket_connect_timeout=0.2, socket_timeout=timeout)


def answer(request: WSGIEnvironment) -> tuple[str, str]:
    match request["REQUEST_METHOD"], request["PATH_INFO"]:
        case "GET", "/health":
            return "200 OK", "ok"
        case "GET", "/":
            orders, confirmed = query("SELECT count(*), count(confirmed_at) FROM orders")[0]
            return "200 OK", f"{orders} orders, {confirmed} confirmed"
        case "POST", "/orders":
            item = request["wsgi.input"].read().decode(errors="replace")
            order = str(query("INSERT INTO orders (item) VALUES (%s) RETURNING id", item)[0][0])
            with contextlib.suppress(redis.RedisError):
                queue(timeout=0.2).lpush("orders", order)
            return "201 Created", order
        case _:
            return "404 Not Found", "no such page"


def site(request: WSGIEnvironment, start: StartResponse) -> Iterable[bytes]:
    try:
        status, text = answer(request)
    except psycopg.OperationalError as error:
        print(f"the database is unavailable: {error}", file=sys.stderr)
        status, text = "503 Service Unavailable", "try again in a moment"
    start(status, [("Content-Type", "text/plain; charset=utf-8")])
    return [f"{text}\n".encode()]


def web() -> None:
    waitress.serve(site, port=8000, threads=16, max_request_body_size=ITEM_BYTES_MAX)


def worker() -> None:
    while True:
        try:
            query("UPDATE orders SET confirmed_at = now() WHERE confirmed_at IS NULL")
            queue(timeout=10).brpop(["orders"], timeout=5)
        except (psycopg.OperationalError, redis.RedisError) as error:
            print(f"retrying in a second: {error}", file=sys.stderr)
            time.sleep(1)


def migrate() -> None:
    query("""CREATE TABLE IF NOT EXISTS orders (
        id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
        item text NOT NULL,
        created_at timestamptz NOT NULL DEFAULT now(),
        confirmed_at timestamptz)""")
    query("CREATE INDEX IF NOT EXISTS open_orders ON orders (id) WHERE confirmed_at IS NULL")


if __name__ == "__main__":
    # waitress finishes its requests after SystemExit.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    {"web": web, "worker": worker, "migrate": migrate}[sys.argv[1]]()
