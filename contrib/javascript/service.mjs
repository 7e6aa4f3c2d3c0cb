// A service with a leader, for Node and for browsers (docs/javascript.md). Copy it, and change its
// second part.
//
//     node service.mjs http://127.0.0.1:8000

const peer = process.argv[2];
const httpToken = process.env.HTTP_TOKEN;

// Milliseconds after which the peer counts as silent. A quiet stream has a comment every 3 s.
const SILENCE = 10_000;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** Sends a request. An answer other than 2xx is thrown, with its `status`, `code` and fields. */
async function send(method, path, { body, headers, signal = AbortSignal.timeout(SILENCE) } = {}) {
  headers = { 'Content-Type': 'application/json', ...headers };
  if (httpToken) headers.Authorization = `Bearer ${httpToken}`;

  // With its cache, Firefox lets a stream wait until the same stream of another tab has ended.
  const answer = await fetch(peer + path, {
    method,
    headers,
    signal,
    body: JSON.stringify(body),
    cache: 'no-store',
  });
  if (answer.ok) return answer;

  // The error of a proxy is no JSON.
  const fields = await answer.json().catch(() => ({ error: answer.statusText }));
  // A peer of 0.2.0 sends no code. These are the two that this file needs.
  if (fields.holder) fields.code ??= 'lock_held';
  if (answer.status === 404) fields.code ??= 'key_not_found';
  throw Object.assign(new Error(`${answer.status} ${fields.error}`), fields, {
    status: answer.status,
  });
}

const call = async (method, path, options) => (await send(method, path, options)).json();

/**
 * Yields the events of a stream after the one with this `id`. Throws if the stream ends or falls
 * silent.
 */
async function* events(path, id = '') {
  const stream = new AbortController();
  function unlessSilent(promise) {
    const timer = setTimeout(() => stream.abort(new Error('the peer is silent')), SILENCE);
    return promise.finally(() => clearTimeout(timer));
  }

  try {
    const answer = await unlessSilent(
      send('GET', path, { headers: { 'Last-Event-ID': id }, signal: stream.signal }),
    );
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    let unfinished = '';
    while (true) {
      const { done, value } = await unlessSilent(reader.read());
      if (done) throw new Error('the stream has ended');

      // An empty line ends an event. One without data has no kind, and at most a new id.
      const blocks = (unfinished + value).split('\n\n');
      unfinished = blocks.pop();
      for (const lines of blocks.map((block) => block.split('\n'))) {
        const field = (name) =>
          lines.find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
        const data = field('data');
        id = field('id') ?? id;
        yield data ? { id, kind: field('event') ?? 'message', data: JSON.parse(data) } : { id };
      }
    }
  } finally {
    stream.abort();
  }
}

/**
 * Runs `work` under a lock, unless that stays taken for 5 s. `work` gets the parameters for the
 * fenced store, and a signal that is aborted when a renewal fails. That is before the lock expires,
 * unless this process was frozen.
 */
async function withLock(name, work) {
  const path = `/claims/${encodeURIComponent(name)}`;
  const grant = await call('PUT', `${path}?ttl=10s&wait=5s`).catch((error) => {
    if (error.code !== 'lock_held') throw error;
  });
  if (!grant) return;

  // Two renewals of at most 3 s and the pause between them take less than the ttl.
  const held = new AbortController();
  const renew = () =>
    call('PUT', `${path}?ttl=10s&token=${grant.token}`, { signal: AbortSignal.timeout(3000) });
  async function keepRenewing() {
    await sleep(2000);
    while (!held.signal.aborted) {
      await renew();
      await sleep(2000);
    }
  }

  // The release tells the next holder how far the work has got.
  let progress = 'used=false';
  try {
    // The ttl began at the peer, and its answer may have been delayed. A renewal starts the ttl
    // anew.
    await renew();
    keepRenewing().catch((error) => held.abort(error));
    progress = 'finished=false';
    await work(`claim=${encodeURIComponent(name)}&token=${grant.token}`, held.signal);
    progress = 'finished=true';
  } finally {
    held.abort();
    // If the release fails, the lock ends with its ttl.
    await call('DELETE', `${path}?token=${grant.token}&${progress}`).catch(() => {});
  }
}

/** Runs a task again and again. Reports each failure, and pauses after it. */
async function forever(name, task) {
  while (true) {
    try {
      await task();
    } catch (error) {
      console.log(`${name} interrupted: ${error.cause?.message ?? error.message}`);
      await sleep(1000);
    }
  }
}

// The service itself begins here.

const members = new Set();
let flags = new Map();
let lastNewsId;

async function followMembers() {
  for await (const { kind, data } of events('/members?watch=true')) {
    if (kind !== 'list' && kind !== 'message') continue;
    if (kind === 'list') members.clear();
    for (const { address, status } of kind === 'list' ? data.members : [data]) {
      if (status === 'alive' || status === 'suspect') members.add(address);
      else members.delete(address);
    }
    console.log(`members: ${[...members].sort().join(' ')}`);
  }
}

async function followFlags() {
  // Each stream begins with all keys. The old flags stay in use until the new copy is whole.
  const copy = new Map();
  // The changes of a batch are applied together, once the last one has come.
  const step = [];
  for await (const { kind, data } of events(
    '/kvs?watch=true&initial=true&changed=true&prefix=flags/',
  )) {
    if (kind === 'missed') throw new Error('changes are missing');
    else if (kind === 'synced') flags = copy;
    else if (kind === 'message') step.push(data);
    else continue;
    if (data.more) continue;

    for (const { key, value } of step.splice(0)) {
      if (value === null) copy.delete(key);
      else copy.set(key, value);
    }
    if (flags === copy) console.log(`flags: ${JSON.stringify(Object.fromEntries(flags))}`);
  }
}

async function followNews() {
  // With the last id, a new stream begins with the messages that were published in between.
  for await (const { id, kind, data } of events('/gossip?watch=true&topic=news', lastNewsId)) {
    if (kind === 'missed') console.log('news may be missing');
    if (kind === 'message') console.log(`news: ${data.message}`);
    lastNewsId = id;
  }
}

async function readRounds(fence) {
  try {
    return (await call('GET', `/kvs/rounds?${fence}`)).value;
  } catch (error) {
    if (error.code === 'key_not_found') return 0;
    if (!error.lost_writes) throw error;
    // An earlier leader's write is lost. Its round was not published, because a fenced write has
    // two copies first. A published round is lost only with the last peer that has it.
    await call('DELETE', `/lost-writes?${fence}`);
    return readRounds(fence);
  }
}

async function lead(fence, signal) {
  signal.onabort = () => console.log('no longer the leader');
  while (true) {
    // The fenced store has all that the last leader wrote, and refuses a former leader.
    const round = (await readRounds(fence)) + 1;
    await call('PUT', `/kvs/rounds?${fence}`, { body: { value: round } });
    console.log(`leading round ${round}`);
    await call('POST', '/gossip', { body: { topic: 'news', payload: `round ${round}` } });

    await sleep(1000);
    signal.throwIfAborted();
  }
}

forever('members', followMembers);
forever('flags', followFlags);
forever('news', followNews);
forever('leader', () => withLock('leader', lead));
