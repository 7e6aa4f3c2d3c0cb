// Starts nginx with the settings that docs/operating.md prints.

import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { freePort, run, until } from './network.mjs';

const OPERATING = readFileSync(new URL('../../docs/operating.md', import.meta.url), 'utf8');
const SETTINGS = OPERATING.split('\n\n').find((block) => block.includes('proxy_pass'));

/** Puts nginx in front of a peer until the test `t` ends. Returns that peer with the URL of nginx. */
export async function behindNginx(t, { place }, peer) {
  const address = `127.0.0.1:${await freePort()}`;
  const folders = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
    (kind) => `${kind}_temp_path ${place};`,
  );
  const file = join(place, 'nginx.conf');
  writeFileSync(
    file,
    `daemon off; master_process off; pid ${place}/nginx.pid; error_log stderr crit; events {}
    http {
      access_log off; ${folders.join(' ')}
      server { listen ${address}; ${SETTINGS.replace('127.0.0.1:8000', new URL(peer.url).host)} }
    }`,
  );

  const nginx = run('nginx', ['-e', 'stderr', '-c', file], {
    env: { PATH: `${process.env.PATH}:/usr/sbin` },
  });
  t.after(() => nginx.kill('SIGKILL'));
  const url = `http://${address}/`;
  await until('nginx listens', () => fetch(`${url}health`).catch(() => false));
  return { ...peer, url };
}
