// Starts the browser: `chromium` on PATH, or with TEST_BROWSER=firefox `firefox-esr`. The variables
// CHROMIUM and FIREFOX name other programs.

import { execFileSync } from 'node:child_process';
import puppeteer from 'puppeteer-core';

export const isFirefox = process.env.TEST_BROWSER === 'firefox';

function find(program) {
  return execFileSync('sh', ['-c', 'command -v "$0"', program], { encoding: 'utf8' }).trim();
}

export function launchBrowser() {
  if (isFirefox) {
    const executablePath = find(process.env.FIREFOX ?? 'firefox-esr');
    return puppeteer.launch({ browser: 'firefox', executablePath });
  }

  // The sandbox does not start for root. The pages are our own.
  const args = ['--no-sandbox', '--disable-component-update'];
  return puppeteer.launch({ executablePath: find(process.env.CHROMIUM ?? 'chromium'), args });
}
