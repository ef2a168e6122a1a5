// Follows a table and a query through a proxy that cuts its connections.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import net from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { connect } from '../../clients/javascript/index.js';

const [address, token] = process.argv.slice(2);
const sockets = [];
let budget = Infinity;
const proxy = net.createServer(client => {
  const server = net.connect(new URL(address).port, '127.0.0.1');
  sockets.push(client);
  client.pipe(server).on('data', bytes => {
    if (bytes.length <= budget) client.write(bytes); else client.end(bytes.subarray(0, budget));
    budget = bytes.length <= budget ? budget - bytes.length : Infinity;
  });
  for (const [one, other] of [[client, server], [server, client]]) one.on('error', () => {}).on('close', () => other.destroy());
}).listen(0, '127.0.0.1');
await once(proxy, 'listening');

async function until(probe, expected) {
  for (let left = 1200; left && !isDeepStrictEqual(probe(), expected); left--) await sleep(50);
  assert.deepEqual(probe(), expected);
}

function watch(start) {
  const seen = { sizes: new Set(), statuses: [] };
  const { close } = start({ onRows: rows => seen.sizes.add((seen.rows = rows).length), onStatus: status => seen.statuses.push(status) });
  return Object.assign(seen, { close });
}

const ticket = async relation => {
  const response = await fetch(`${address}/v1/tickets`, { method: 'POST', headers: { authorization: `Bearer ${token}` }, body: JSON.stringify({ relation }) });
  return (await response.json()).ticket;
};
const direct = connect(address, { token }), flaky = `http://127.0.0.1:${proxy.address().port}`;
await direct.query('CREATE TABLE t (n bigint); INSERT INTO t VALUES (1), (1); CREATE MATERIALIZED VIEW v AS SELECT max(n) FROM t');
const table = watch(options => connect(flaky, { ticket }).live('t', options));
const view = watch(options => direct.live('v', options));
const total = watch(options => connect(flaky, { token }).liveQuery('SELECT count(*) FROM t WHERE n > $1', { ...options, params: [0], relations: ['t'] }));
await until(() => [table.rows, total.rows], [[{ n: 1 }, { n: 1 }], [{ count: 2 }]]);

budget = 200_000;
await direct.query('INSERT INTO t SELECT generate_series(2, 20001)');
await until(() => [table.rows.length, total.rows], [20002, [{ count: 20002 }]]);
sockets.forEach(socket => socket.destroy());
await direct.query('BEGIN; DELETE FROM t WHERE n <> 2; UPDATE t SET n = 9007199254740993; COMMIT');
await until(() => [table.rows, total.rows], [[{ n: '9007199254740993' }], [{ count: 1 }]]);
assert.deepEqual([...table.sizes], [2, 20002, 1]);
assert.deepEqual(table.statuses.slice(-2), ['reconnecting', 'live']);

await direct.query("CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT count(*) FROM t; ALTER TABLE t ADD COLUMN note text DEFAULT 'a'");
await until(() => view.rows, [{ count: 1 }]);
sockets.forEach(socket => socket.destroy());
await direct.query('UPDATE t SET n = 3');
await until(() => table.rows, [{ n: 3, note: 'a' }]);
await direct.query('ALTER TABLE t RENAME COLUMN note TO remark; CREATE MATERIALIZED VIEW w AS SELECT count(*) + 100 AS count FROM t');
await direct.query('ALTER MATERIALIZED VIEW v SWAP WITH w');
await until(() => [table.rows, view.rows], [[{ n: 3, remark: 'a' }], [{ count: 101 }]]);
assert.deepEqual(await direct.query('SELECT $1::float8::text AS f, $2::bytea AS b', [NaN, Buffer.from([1, 255])]), [{ f: 'NaN', b: '\\x01ff' }]);
await assert.rejects(direct.query('BEGIN; DELETE FROM t'), { code: '25001' });
await direct.query('CREATE SCHEMA "s.x"; CREATE TABLE "s.x".t (n int)');
assert.ok(await ticket('"s.x".t'));
await direct.query('DROP MATERIALIZED VIEW v');
await until(() => view.statuses.at(-1), 'failed');
await assert.rejects(direct.query('TABLE v'), { code: '42P01' });

// The process ends only if nothing stays open.
[table, total, proxy].forEach(open => open.close());
