"""The leader-aware program of the `leader-loss` benchmark: leader_aware.py FILE HOST INTERVAL_MS

It runs on every voter, and appends timestamps to FILE while the local node is the leader. The lines have the format
of writer.rs, except that each period of leadership has its own writer ID in place of the PID.
"""

import itertools
import sys
import time

from leadership import Leadership


def main(path: str, host: str, interval_ms: str) -> None:
    leadership = Leadership()
    with open(path, "ab", buffering=0) as file:
        for writer_id in itertools.count():
            token = leadership.wait()
            while leadership.token() == token:
                file.write(f"{host} {writer_id} {time.time():.3f}\n".encode())
                time.sleep(int(interval_ms) / 1000)


if __name__ == "__main__":
    main(*sys.argv[1:])
