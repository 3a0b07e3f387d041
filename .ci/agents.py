"""What the scripts beside this file share: an agent to ask, and expectations. The program is a script's last argument."""

import contextlib
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request

PROGRAM = str(pathlib.Path(sys.argv[-1]).resolve())
ADDRESS = "127.0.62.1"
TIMEOUT = 30

failures = []


def expect(what, found, wanted):
    if found != wanted:
        failures.append(what)
        print(f"FAILED {what}: {str(found)[:600]!r} instead of {str(wanted)[:600]!r}")


def within(what, read, wanted):
    """Repeats a read until it gives what is wanted."""
    until = time.monotonic() + TIMEOUT
    while (found := read()) != wanted and time.monotonic() < until:
        time.sleep(0.05)
    expect(what, found, wanted)


def command(*arguments, stdin=b""):
    done = subprocess.run([PROGRAM, *map(str, arguments)], input=stdin, capture_output=True, timeout=TIMEOUT, check=False)
    return done.returncode, (done.stdout + done.stderr).decode()


def fetch(method, url, body=None, headers=None):
    """Returns the status and body of an answer; the status 0 if there is none."""
    request = urllib.request.Request(url, body, headers or {}, method=method)
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except OSError as error:
        return 0, str(error).encode()


@contextlib.contextmanager
def running(*line, **options):
    """Runs a program during the block. Its log is printed if an expectation fails."""
    before = len(failures)
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(list(map(str, line)), stdout=log, stderr=log, **options)
        try:
            yield process
        finally:
            process.terminate()
            process.wait(TIMEOUT)
            if len(failures) > before:
                log.seek(0)
                print(log.read()[-4000:])


class Agent:
    """An agent with these options. It ends with the block."""

    def __init__(self, *options, token=""):
        self.options, self.token = options, token

    def __enter__(self):
        self.data = tempfile.mkdtemp()
        common = [f"-data-dir={self.data}/d", f"-bind={ADDRESS}", f"-client={ADDRESS}"]
        self.log = open(f"{self.data}/log", "w+")
        line = [PROGRAM, "agent", *common, *map(str, self.options)]
        self.process = subprocess.Popen(line, stdout=self.log, stderr=self.log)
        until = time.monotonic() + TIMEOUT
        while self.process.poll() is None and time.monotonic() < until:
            if self.get("status/leader"):
                return self
            time.sleep(0.05)
        print(pathlib.Path(f"{self.data}/log").read_text())
        sys.exit("an agent has not started")

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        self.log.close()
        shutil.rmtree(self.data)

    def ask(self, method, path, body=None):
        headers = {"X-Consul-Token": self.token} if self.token else {}
        return fetch(method, f"http://{ADDRESS}:8500/v1/{path}", body, headers)

    def get(self, path):
        status, body = self.ask("GET", path)
        return json.loads(body) if status == 200 else status


def finish():
    print(f"{len(failures)} failed")
    sys.exit(bool(failures))
