// The examples in the documentation of npm's etcd3: `node npm_etcd3.js ADDRESS...`.

const assert = require('assert');
const { once } = require('events');
const { Etcd3 } = require('etcd3');

const hosts = process.argv.slice(2);
const client = new Etcd3({ hosts });
const other = new Etcd3({ hosts: hosts[1] });

async function useKeys() {
  await client.put('npm/foo').value('bar');
  assert.strictEqual(await other.get('npm/foo').string(), 'bar');
  assert.strictEqual(await client.get('npm/missing').string(), null);
  assert.deepStrictEqual(await client.getAll().prefix('npm/f').keys(), ['npm/foo']);
  assert.deepStrictEqual(await client.getAll().prefix('npm/').sort('Key', 'Descend').limit(1).strings(), { 'npm/foo': 'bar' });
  const swap = () => client.if('npm/foo', 'Value', '==', 'bar')
    .then(client.put('npm/foo').value('baz')).else(client.get('npm/foo')).commit();
  assert.strictEqual((await swap()).succeeded, true);
  assert.strictEqual((await swap()).succeeded, false);
  assert.strictEqual((await client.delete().prefix('npm/')).deleted, '1');
  const counted = client.namespace('npm-stm/');
  await counted.put('n').value(0);
  const add = () => counted.stm().transact(async tx => tx.put('n').value(1 + await tx.get('n').number()));
  await Promise.all([add(), add(), add()]);
  assert.strictEqual(await counted.get('n').number(), 3);
}

async function useWatches() {
  const watcher = await other.watch().prefix('npm-watched/').create();
  const second = await other.watch().key('npm-watched/2').create();
  const seen = [];
  const all = new Promise(resolve => watcher.on('put', kv => seen.push(kv.value.toString()) === 3 && resolve()));
  const deleted = once(second, 'delete');
  for (const n of [0, 1, 2]) await client.put(`npm-watched/${n}`).value(n);
  await client.delete().key('npm-watched/2');
  await all;
  await deleted;
  assert.deepStrictEqual(seen, ['0', '1', '2']);
  await watcher.cancel();
  await second.cancel();
}

async function useLeasesAndLocks() {
  const lease = client.lease(10);
  await lease.put('npm-leased').value('1');
  await lease.keepaliveOnce();
  await lease.revoke();
  assert.strictEqual(await other.get('npm-leased').string(), null);
  await client.lock('npm-lock').do(async () => {
    await assert.rejects(other.lock('npm-lock').acquire());
  });
  await other.lock('npm-lock').do(async () => {});
}

async function useElections() {
  const observer = await other.election('npm-job').observe();
  const changed = once(observer, 'change');
  const first = client.election('npm-job').campaign('first');
  await first.wait();
  assert.deepStrictEqual(await changed, ['first']);
  const second = other.election('npm-job').campaign('second');
  await Promise.all([second.wait(), first.resign()]); // wait() misses an election that precedes it
  assert.strictEqual(await client.election('npm-job').leader(), 'second');
  await second.resign();
  await observer.cancel();
}

async function main() {
  await useKeys();
  await useWatches();
  await useLeasesAndLocks();
  await useElections();
  assert.strictEqual((await client.cluster.memberList({})).members.length, hosts.length);
  client.close();
  other.close();
}

// If the response to a keep-alive arrives after the revocation, etcd3 restarts a timer that keeps the process alive for
// the lease's TTL. And Node exits by itself if main() waits for a promise that nothing can settle.
process.exitCode = 1;
main().then(() => process.exit(0), error => {
  console.error(error);
  process.exit(1);
});
