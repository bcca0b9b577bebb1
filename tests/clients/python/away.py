"""Tests the official Python client after a disconnection longer than the server's watch history.
KUBECONFIG must select a server that retains that history for one second."""

import time

from kubernetes import client, config, watch
from kubernetes.client.rest import ApiException
from kubernetes.informer import SharedInformer

NAMESPACE = "default"


def until(what, condition):
    for _ in range(300):
        if condition():
            return
        time.sleep(0.1)
    raise AssertionError(what)


def main():
    config.load_kube_config()
    core = client.CoreV1Api()

    def create(name):
        body = client.V1ConfigMap(metadata=client.V1ObjectMeta(name=name))
        return core.create_namespaced_config_map(NAMESPACE, body)

    def is_expired(revision):
        core.patch_namespaced_config_map("busy", NAMESPACE, {"data": {"at": str(time.time())}})
        events = watch.Watch().stream(
            core.list_namespaced_config_map,
            NAMESPACE,
            resource_version=revision,
            timeout_seconds=1,
        )
        try:
            next(events)
        except ApiException as error:
            assert error.status == 410 and "Expired" in error.reason, error
            return True
        return False

    for name in ["busy", "first"]:
        create(name)
    informer = SharedInformer(core.list_namespaced_config_map, namespace=NAMESPACE)

    def is_cached(name):
        return f"{NAMESPACE}/{name}" in informer.cache.list_keys()

    informer.start()
    until("the informer lists", lambda: is_cached("first"))
    # stop() cannot cancel a watch that is still being opened. Receiving an event proves that it is open.
    create("watched")
    until("the informer watches", lambda: is_cached("watched"))
    informer.stop()
    revision = core.list_namespaced_config_map(NAMESPACE).metadata.resource_version
    create("missed")
    core.delete_namespaced_config_map("first", NAMESPACE)
    until("the revision expires", lambda: is_expired(revision))
    informer.start()
    until("the informer relists", lambda: is_cached("missed") and not is_cached("first"))
    print("all done")


main()
