"""streams.py NAMESPACE RKUBECTL KUBECTL: sends random bytes through `exec` in the pod `box`, with each client."""

import hashlib
import os
import random
import subprocess
import sys
import threading
import time

from kubernetes import client, config
from kubernetes.stream import stream

NAMESPACE, RKUBECTL, KUBECTL = sys.argv[1:]
CLIENTS = {
    "rkubectl": (RKUBECTL, {}),
    "kubectl over SPDY": (KUBECTL, {"KUBECTL_REMOTE_COMMAND_WEBSOCKETS": "false"}),
    "kubectl over WebSocket": (KUBECTL, {"KUBECTL_REMOTE_COMMAND_WEBSOCKETS": "true"}),
}
SIZES = [0, 1, 100, 65_536, 300_000, 2_000_000]
# Each stores its input in /tmp/f, and changes its other streams first.
STORING = [
    "cat >/tmp/f",
    "exec >&- 2>&-; cat >/tmp/f",
    "exec 2>/dev/null; exec dd of=/tmp/f bs=4096",
]
TIMEOUT = 60


def start(name, script, flags=("-i",)):
    program, variables = CLIENTS[name]
    words = [program, "-n", NAMESPACE, "exec", *flags, "box", "--", "sh", "-c", script]
    pipe = subprocess.PIPE
    return subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, env=os.environ | variables)


def run(name, script, data=b""):
    process = start(name, script)
    out, err = process.communicate(data, timeout=TIMEOUT)
    return process.returncode, out, err


def until(script):
    deadline = time.monotonic() + TIMEOUT
    while run("rkubectl", script)[0] != 0:
        assert time.monotonic() < deadline, script
        time.sleep(0.05)


def has_stored(data):
    return f"test \"$(sha256sum </tmp/f)\" = '{hashlib.sha256(data).hexdigest()}  -'"


def input_arrives(name, rng):
    for script in STORING:
        data = rng.randbytes(SIZES[-1] if script == STORING[0] else rng.choice(SIZES))
        assert run(name, script, data) == (0, b"", b""), (name, script)
        assert run(name, has_stored(data))[0] == 0, (name, script, len(data))


def outputs_stay_apart(name, rng):
    data = rng.randbytes(rng.choice(SIZES))
    assert run(name, "tee /tmp/f; cat /tmp/f /tmp/f >&2", data) == (0, data, data * 2), (name, len(data))


def early_exit_has_its_code(name, rng):
    data = rng.randbytes(SIZES[-1])
    code = rng.randrange(1, 126)
    assert run(name, f"head -c 10; exit {code}", data)[:2] == (code, data[:10]), name
    assert run(name, "exec <&-; echo closed", data)[:2] == (0, b"closed\n"), name


def slow_reader_gets_everything(name, rng):
    data = rng.randbytes(SIZES[-1])
    process = start(name, "cat")
    writer = threading.Thread(target=lambda: (process.stdin.write(data), process.stdin.close()))
    writer.start()
    received = b""
    while piece := process.stdout.read(rng.randrange(1, 100_000)):
        received += piece
        time.sleep(0.01)
    writer.join()
    assert process.wait(TIMEOUT) == 0 and received == data, (name, len(received))


def broken_input_is_not_committed(name, _rng):
    process = start(name, "rm -f /tmp/committed; echo $$ >/tmp/pid; head -c 4; cat; touch /tmp/committed")
    process.stdin.write(b"half")
    process.stdin.flush()
    assert process.stdout.read(4) == b"half", name
    process.kill()
    process.wait()
    until("test ! -e /proc/$(cat /tmp/pid)")
    assert run(name, "test ! -e /tmp/committed")[0] == 0, name


def process_without_input_outlives_its_client(name, _rng):
    script = "rm -f /tmp/done; echo started; until rm /tmp/go; do sleep 0.05; done; seq 100000; touch /tmp/done"
    process = start(name, script, flags=())
    assert process.stdout.readline() == b"started\n", name
    process.kill()
    process.wait()
    run(name, "touch /tmp/go")
    until("test -e /tmp/done")


def python_client(rng):
    """Its protocol ends the input only by closing the WebSocket."""
    config.load_kube_config()
    connect = client.CoreV1Api().connect_get_namespaced_pod_exec
    options = dict(stdin=True, stdout=True, stderr=True, tty=False, _preload_content=False)
    data = rng.randbytes(SIZES[-1])
    shell = stream(connect, "box", NAMESPACE, command=["sh", "-c", STORING[0]], **options)
    for offset in range(0, len(data), 50_000):
        shell.write_stdin(data[offset : offset + 50_000])
    shell.close()
    until(has_stored(data))


def unreadable_input_fails():
    words = [RKUBECTL, "-n", NAMESPACE, "exec", "-i", "box", "--", "cat"]
    ran = subprocess.run(words, stdin=os.open("/", os.O_RDONLY), capture_output=True, timeout=TIMEOUT)
    assert ran.returncode == 1 and b"failed to read stdin" in ran.stderr, ran


CASES = [
    input_arrives,
    outputs_stay_apart,
    early_exit_has_its_code,
    slow_reader_gets_everything,
    broken_input_is_not_committed,
    process_without_input_outlives_its_client,
]
for seed in range(int(os.environ.get("RKUBE_STREAM_ROUNDS", "1"))):
    print(f"seed {seed}", flush=True)
    rng = random.Random(seed)
    for name in CLIENTS:
        for case in CASES:
            case(name, rng)
    python_client(rng)
unreadable_input_fails()
print("all done")
