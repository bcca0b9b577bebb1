"""Tests the official Python client, used as documented: lists, resumed watches, server-side apply,
exec and leader election. The argument is a namespace in which to create objects. KUBECONFIG
selects the cluster."""

import contextlib
import json
import sys
import threading
import uuid

from kubernetes import client, config, dynamic, utils, watch
from kubernetes.client.rest import ApiException
from kubernetes.leaderelection import electionconfig, leaderelection
from kubernetes.leaderelection.resourcelock.configmaplock import ConfigMapLock
from kubernetes.stream import stream

NAMESPACE = sys.argv[1]
IMAGE = "registry.rkube.local/web:1"


def config_map(name, **data):
    metadata = client.V1ObjectMeta(name=name, labels={"of": "trial"})
    return client.V1ConfigMap(metadata=metadata, data=data)


def lists_and_pages(core):
    for number in range(7):
        core.create_namespaced_config_map(NAMESPACE, config_map(f"page-{number}", n=str(number)))
    names, more = [], None
    while True:
        page = core.list_namespaced_config_map(
            NAMESPACE, label_selector="of=trial", limit=3, _continue=more
        )
        assert len(page.items) <= 3
        names += [item.metadata.name for item in page.items]
        more = page.metadata._continue
        if not more:
            break
    assert names == [f"page-{number}" for number in range(7)], names
    one = core.list_namespaced_config_map(NAMESPACE, field_selector="metadata.name=page-3")
    assert [item.data for item in one.items] == [{"n": "3"}]


def conflicts_and_errors(core):
    stale = core.read_namespaced_config_map("page-0", NAMESPACE)
    core.patch_namespaced_config_map("page-0", NAMESPACE, {"data": {"n": "new"}})
    for expected, reason, call in [
        (409, "Conflict", lambda: core.replace_namespaced_config_map("page-0", NAMESPACE, stale)),
        (409, "AlreadyExists", lambda: core.create_namespaced_config_map(NAMESPACE, config_map("page-0"))),
        (404, "NotFound", lambda: core.read_namespaced_config_map("nothing", NAMESPACE)),
        (422, "Invalid", lambda: core.create_namespaced_config_map(NAMESPACE, config_map("A_B"))),
    ]:
        try:
            call()
            raise AssertionError(f"{reason} was not returned")
        except ApiException as error:
            status = json.loads(error.body)
            assert (error.status, status["reason"]) == (expected, reason), error


def watch_resumes(core):
    start = core.list_namespaced_config_map(NAMESPACE).metadata.resource_version
    core.create_namespaced_config_map(NAMESPACE, config_map("watched", a="1"))
    core.patch_namespaced_config_map("watched", NAMESPACE, {"data": {"a": "2"}})
    core.delete_namespaced_config_map("watched", NAMESPACE)
    seen, last = [], start
    for _ in range(3):
        # Read one event, then resume from it with a new watch.
        watcher = watch.Watch()
        events = watcher.stream(
            core.list_namespaced_config_map, NAMESPACE, resource_version=last, timeout_seconds=20
        )
        for event in events:
            seen.append(event["type"])
            last = event["object"].metadata.resource_version
            watcher.stop()
    assert seen == ["ADDED", "MODIFIED", "DELETED"], seen
    try:
        for _ in watch.Watch().stream(
            core.list_namespaced_config_map, NAMESPACE, resource_version="1", timeout_seconds=5
        ):
            pass
    except ApiException as error:
        assert error.status == 410, error


def server_side_apply(api):
    resources = dynamic.DynamicClient(api).resources.get(api_version="apps/v1", kind="Deployment")

    def applied(replicas, manager, **options):
        labels = {"app": "applied"}
        containers = [{"name": "web", "image": IMAGE}]
        body = {
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "applied"},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": labels},
                "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}},
            },
        }
        return resources.server_side_apply(
            body=body, namespace=NAMESPACE, field_manager=manager, **options
        )

    assert applied(1, "first").spec.replicas == 1
    try:
        applied(2, "second")
        raise AssertionError("no conflict")
    except ApiException as error:
        causes = json.loads(error.body)["details"]["causes"]
        assert [c["field"] for c in causes] == [".spec.replicas"], causes
    assert applied(2, "second", force_conflicts=True).spec.replicas == 2
    managers = resources.get(name="applied", namespace=NAMESPACE).metadata.managedFields
    assert {m["manager"] for m in managers if m["operation"] == "Apply"} == {"first", "second"}


def from_yaml(api):
    document = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "made", "namespace": NAMESPACE},
        "stringData": {"a": "b"},
    }
    utils.create_from_dict(api, document)
    made = client.CoreV1Api(api).read_namespaced_secret("made", NAMESPACE)
    assert made.data == {"a": "Yg=="}, made.data


def runs_commands(core):
    body = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "run"},
        "spec": {"containers": [{"name": "c", "image": IMAGE}]},
    }
    core.create_namespaced_pod(NAMESPACE, body)
    watcher = watch.Watch()
    for event in watcher.stream(
        core.list_namespaced_pod, NAMESPACE, field_selector="metadata.name=run", timeout_seconds=90
    ):
        conditions = event["object"].status.conditions or []
        if any(c.type == "Ready" and c.status == "True" for c in conditions):
            watcher.stop()
    connect = core.connect_get_namespaced_pod_exec
    options = dict(stderr=True, stdin=False, stdout=True, tty=False)
    out = stream(connect, "run", NAMESPACE, command=["echo", "hello"], **options)
    assert out == "hello\n", out
    options["stdin"] = True
    shell = stream(connect, "run", NAMESPACE, command=["sh"], _preload_content=False, **options)
    shell.write_stdin("echo typed; exit 3\n")
    shell.run_forever(timeout=20)
    assert shell.read_stdout() == "typed\n"
    assert shell.returncode == 3, shell.returncode
    core.delete_namespaced_pod("run", NAMESPACE, grace_period_seconds=0)


class Stopped(Exception):
    """Raised inside the election loop to stop it."""


def leader_election():
    led = threading.Event()
    lock = ConfigMapLock("lock", NAMESPACE, uuid.uuid4().hex)

    def lead():
        led.set()

    settings = electionconfig.Config(
        lock, lease_duration=3, renew_deadline=2, retry_period=1,
        onstarted_leading=lead, onstopped_leading=lambda: None,
    )

    def elect():
        with contextlib.suppress(Stopped):
            leaderelection.LeaderElection(settings).run()

    def stop(*_):
        raise Stopped

    runs = threading.Thread(target=elect, daemon=True)
    runs.start()
    assert led.wait(20), "no leader was elected"
    # A thread that is still inside OpenSSL when the interpreter exits can crash the process.
    lock.get = stop
    runs.join(20)
    assert not runs.is_alive(), "the election did not stop"


def main():
    config.load_kube_config()
    api = client.ApiClient()
    core = client.CoreV1Api(api)
    tests = [
        lambda: lists_and_pages(core),
        lambda: conflicts_and_errors(core),
        lambda: watch_resumes(core),
        lambda: server_side_apply(api),
        lambda: from_yaml(api),
        leader_election,
        lambda: runs_commands(core),
    ]
    for test in tests:
        test()
    print("all done")


main()
