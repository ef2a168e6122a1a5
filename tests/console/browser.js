const { chromium } = require('playwright-core');
const assert = require('node:assert');

/** Runs a test with a page. It fails on any exception or policy violation there, and on what it adds to `problems`. */
exports.inBrowser = async test => {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM });
  const page = await browser.newPage({ baseURL: process.env.ADDRESS, viewport: { width: 1440, height: 900 } }), problems = [];
  page.on('pageerror', error => problems.push(error.stack));
  page.on('console', message => /Content Security Policy/.test(message.text()) && problems.push(message.text()));
  try {
    await test(page, problems);
  } catch (error) {
    problems.push(error.stack, (await page.innerText('main')).slice(0, 1500));
  }
  await browser.close();
  assert(!problems.length, problems.join('\n'));
};

exports.press = (within, name) => within.getByRole('button', { name, exact: true }).click();
