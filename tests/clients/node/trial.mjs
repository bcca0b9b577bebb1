// Tests the official JavaScript client, used as documented: lists, an informer that restarts after a
// watch error, server-side apply and exec. The argument is a namespace in which to create objects.
// KUBECONFIG selects the cluster.

import * as k8s from '@kubernetes/client-node';
import assert from 'node:assert/strict';
import { PassThrough, Writable } from 'node:stream';

const namespace = process.argv[2];
const image = 'registry.rkube.local/web:1';
const config = new k8s.KubeConfig();
config.loadFromDefault();
const core = config.makeApiClient(k8s.CoreV1Api);

// Resolves when `subscribe` calls back.
function eventually(what, subscribe) {
    return new Promise((resolve, reject) => {
        const timer = setTimeout(() => reject(new Error(`timed out after 60 s: ${what}`)), 60_000);
        subscribe((value) => {
            clearTimeout(timer);
            resolve(value);
        });
    });
}

async function listsAndErrors() {
    for (const name of ['one', 'two', 'three']) {
        const metadata = { name, labels: { of: 'trial' } };
        await core.createNamespacedConfigMap({ namespace, body: { metadata, data: { name } } });
    }
    const page = await core.listNamespacedConfigMap({ namespace, labelSelector: 'of=trial', limit: 2 });
    assert.equal(page.items.length, 2);
    const rest = await core.listNamespacedConfigMap({
        namespace, labelSelector: 'of=trial', limit: 2, _continue: page.metadata._continue,
    });
    assert.deepEqual(rest.items.map((item) => item.metadata.name), ['two']);
    const refused = core.readNamespacedConfigMap({ namespace, name: 'nothing' });
    await assert.rejects(refused, (error) => error.code === 404);
}

async function informer() {
    const list = () => core.listNamespacedConfigMap({ namespace, labelSelector: 'of=trial' });
    const path = `/api/v1/namespaces/${namespace}/configmaps`;
    const watched = k8s.makeInformer(config, path, list, 'of=trial');
    const seen = [];
    watched.on('add', (object) => seen.push(`add ${object.metadata.name}`));
    watched.on('error', () => setTimeout(() => watched.start(), 100));
    await watched.start();
    await eventually('the informer is filled', (done) => {
        const look = () => (watched.list(namespace).length === 3 ? done() : setTimeout(look, 20));
        look();
    });
    const changed = eventually('a change', (done) => watched.on('update', done));
    const patch = [{ op: 'replace', path: '/data/name', value: 'other' }];
    await core.patchNamespacedConfigMap({ namespace, name: 'one', body: patch });
    assert.equal((await changed).data.name, 'other');
    const gone = eventually('a deletion', (done) => watched.on('delete', done));
    await core.deleteNamespacedConfigMap({ namespace, name: 'one' });
    assert.equal((await gone).metadata.name, 'one');
    await watched.stop();
    assert.equal(seen.length, 3);
}

async function serverSideApply() {
    const objects = k8s.KubernetesObjectApi.makeApiClient(config);
    const wanted = (value) => ({
        apiVersion: 'v1', kind: 'ConfigMap', metadata: { name: 'applied', namespace }, data: { value },
    });
    const apply = (value, manager, force) =>
        objects.patch(wanted(value), undefined, undefined, manager, force, k8s.PatchStrategy.ServerSideApply);
    assert.equal((await apply('1', 'first', false)).data.value, '1');
    await assert.rejects(apply('2', 'second', false), (error) => error.code === 409);
    assert.equal((await apply('2', 'second', true)).data.value, '2');
}

async function exec() {
    const body = { metadata: { name: 'run-node' }, spec: { containers: [{ name: 'c', image }] } };
    await core.createNamespacedPod({ namespace, body });
    const watch = new k8s.Watch(config);
    const path = `/api/v1/namespaces/${namespace}/pods`;
    let stop;
    await eventually('the pod is ready', (done) => {
        const look = (_, pod) => {
            const conditions = pod.status?.conditions ?? [];
            if (conditions.some((c) => c.type === 'Ready' && c.status === 'True')) done();
        };
        stop = watch.watch(path, { fieldSelector: 'metadata.name=run-node' }, look, () => {});
    });
    (await stop).abort();
    let out = '';
    const stdout = new Writable({ write(chunk, _, next) { out += chunk; next(); } });
    const stdin = new PassThrough();
    stdin.end('typed\n');
    const status = await new Promise((resolve, reject) => {
        const command = ['sh', '-c', 'read line; echo "got $line"; exit 4'];
        new k8s.Exec(config)
            .exec(namespace, 'run-node', 'c', command, stdout, process.stderr, stdin, false, resolve)
            .catch(reject);
    });
    assert.equal(out, 'got typed\n');
    assert.equal(status.details.causes.find((c) => c.reason === 'ExitCode').message, '4');
    await core.deleteNamespacedPod({ namespace, name: 'run-node', gracePeriodSeconds: 0 });
}

for (const test of [listsAndErrors, informer, serverSideApply, exec]) {
    await test();
}
console.log('all done');
process.exit(0);
