"""A coordinator that needs what real ones do: files, child processes, a port and time to save."""

import http.server
import mmap
import multiprocessing
import os
import pathlib
import signal
import sqlite3
import sys
import threading
import time
from multiprocessing.shared_memory import SharedMemory

VERSION = pathlib.Path("VERSION").read_text().strip()

# A test creates this file to learn when each run was alive.
RUN_LOG = pathlib.Path("/mnt/shared/runs")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(500 if VERSION == "unhealthy" else 200)
        self.end_headers()
        self.wfile.write(VERSION.encode())

    def log_message(self, *_):
        pass


def record(event):
    with sqlite3.connect(os.environ["DATABASE"]) as database:
        database.execute("CREATE TABLE IF NOT EXISTS events (event, version)")
        database.execute("INSERT INTO events VALUES (?, ?)", (event, VERSION))
    print(f"coordinator {VERSION} {event}")


def log_run():
    """Appends the start of this run and the current time, until the process ends."""
    log = os.open(RUN_LOG, os.O_WRONLY | os.O_APPEND)
    started = time.monotonic_ns()
    while True:
        os.write(log, f"{started} {time.monotonic_ns()}\n".encode())
        time.sleep(0.05)


def save(*_):
    time.sleep(float(os.environ["SAVE_SECONDS"]))
    record("saved")
    sys.exit()


def main():
    if os.access(RUN_LOG, os.W_OK):
        threading.Thread(target=log_run, daemon=True).start()
    if VERSION == "broken":
        sys.exit("coordinator is broken")

    # A JIT compiler needs memory that is both writable and executable.
    mmap.mmap(-1, 4096, prot=mmap.PROT_WRITE | mmap.PROT_EXEC).close()
    SharedMemory(create=True, size=4096).unlink()
    with multiprocessing.Pool(2) as pool:
        assert pool.map(abs, [-1, -2]) == [1, 2]
    multiprocessing.Process(target=signal.pause, daemon=True).start()

    signal.signal(signal.SIGTERM, save)
    record("started")
    server = http.server.ThreadingHTTPServer(("", 8000), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    while True:
        time.sleep(0.1)


if __name__ == "__main__":
    main()
