// Ordinary clients with Node's `fetch` and `http`: node ordinary.mjs URL CLIENTS PAUSE_SECONDS NAME.
// It fails if one of them is refused or cut off. tests/e2e/load/ordinary.rs runs it.
import assert from 'node:assert/strict';
import http from 'node:http';
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

const [url, clients, pause, name] = process.argv.slice(2);
const headers = { 'content-type': 'application/json', cookie: `session=${'c'.repeat(6000)}` };

/** A request whose body has no length, so that `http` sends it in chunks. */
async function chunked(method, path, body) {
  const request = http.request(url + path, { method, headers, agent: false });
  request.write(JSON.stringify(body));
  request.end();
  const [answer] = await once(request, 'response');
  let text = '';
  for await (const part of answer) text += part;
  assert.ok(answer.statusCode < 300, `${method} ${path}: ${answer.statusCode} ${text}`);
  return JSON.parse(text);
}

async function takeLock() {
  const { token } = await chunked('PUT', `/claims/${name}?wait=10m&ttl=1m`, {});
  const released = await fetch(`${url}/claims/${name}?token=${token}`, { method: 'DELETE', headers });
  assert.equal(released.status, 200, await released.text());
}

async function watchAfterPause(key) {
  const stream = await fetch(`${url}/kvs?watch=true&prefix=${key}`, { headers });
  assert.equal(stream.status, 200);
  await sleep(1000 * pause);
  await chunked('PUT', `/kvs/${key}`, { value: 'at last' });
  let text = '';
  for await (const part of stream.body) {
    text += Buffer.from(part).toString();
    if (text.includes('at last')) return;
  }
  assert.fail(`the watch of ${key} has ended`);
}

const all = Array.from({ length: Number(clients) }, (_, client) => [takeLock(), watchAfterPause(`${name}/${client}/`)]);
await Promise.all(all.flat());
