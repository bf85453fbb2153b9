#!/usr/bin/python3
"""echo_stream.py ADDRESS PORT [PAUSE]: keeps one TCP connection to an echo server busy, and compares what comes back.

It prints "open" after the first answer, and "broken" or "differs" at its end. After each SIGUSR1 it waits for the answer to
new data, and prints "alive" with the longest wait for an answer since the last such line, in milliseconds. PAUSE is the
time between an answer and the next data, in seconds."""

import os
import signal
import socket
import sys
import time

pause = float(sys.argv[3]) if len(sys.argv) > 3 else 0.02
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
word, longest = "open", 0
try:
    connection = socket.create_connection((sys.argv[1], int(sys.argv[2])))
    answers = connection.makefile("rb")
    while True:
        data, began = os.urandom(4000), time.monotonic()
        connection.sendall(data)
        answer = answers.read(len(data))
        if answer != data:
            sys.exit("broken" if data.startswith(answer) else "differs")
        longest = max(longest, time.monotonic() - began)
        if word:
            print(word, f"{longest * 1000:.1f}", flush=True)
            longest = 0
        word = signal.sigtimedwait([signal.SIGUSR1], pause) and "alive"
except OSError as error:
    sys.exit(f"broken: {error}")
