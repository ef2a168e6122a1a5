// What a new user does, from an empty server.
const assert = require('node:assert');
const fs = require('node:fs');
const { inBrowser, press } = require('./browser.js');

const MARKUP = '<img src=x onerror=alert(1)>';

// Typing over coloured text makes Chromium itself try an inline style, which the policy blocks and reports.
const clear = page => page.keyboard.press('Control+A').then(() => page.keyboard.press('Backspace'));

async function start(page, sql) {
  await page.goto('/#/sql');
  await page.click('.cm-content');
  if (sql) await clear(page).then(() => page.keyboard.insertText(sql));
  await page.keyboard.press('Control+Enter');
}

async function run(page, sql) {
  await start(page, sql);
  await page.waitForSelector('button.first:enabled');
  return page.textContent('#out');
}

const elsewhere = async (page, sql) => assert((await page.request.post('/v1/sql', { data: { sql } })).ok());
const pixels = page => page.$eval('.live canvas', canvas => canvas.toDataURL());

async function uploadAndChart(page) {
  await page.goto('/');
  await page.click('text=Upload a file');
  const buffer = Buffer.from(`Shop;Day;Total\nnorth;01.02.2024;1,5\nnorth;02.02.2024;2,5\n${MARKUP};03.02.2024;3\n`);
  await page.setInputFiles('[type=file]', { name: 'Sales 2024.csv', mimeType: 'text/csv', buffer });
  await page.waitForSelector('[role=alert]:has-text("ambiguous")');
  await page.selectOption('#upload [name=date_order]', 'dmy');
  await page.waitForSelector('td:text("2024-02-03")');
  await press(page, 'Load');
  await press(page, 'Create a view');
  assert.match(await run(page), /^CREATE MATERIALIZED VIEW/);
  await page.click('#tree a:text("sales_2024_summary")');
  await page.waitForSelector(`.chart[aria-label="north: 4, ${MARKUP}: 3"]`);
  const before = await pixels(page);
  await elsewhere(page, "INSERT INTO sales_2024 VALUES ('north', NULL, 6)");
  await Promise.all([page.waitForSelector('.chart[aria-label^="north: 10"]'), page.waitForSelector('#rows tr.changed')]);
  assert.notEqual(await pixels(page), before);
  await press(page, 'Pin to dashboard');
  await page.selectOption('[name=x]', '');
  await page.selectOption('[name=split]', 'shop');
  await page.waitForSelector('.u-legend:has-text("<img")');
  assert.equal(await page.locator('main img').count(), 0);
  await page.click('nav >> text=Dashboard');
  await page.reload();
  await page.waitForSelector('.chart[aria-label^="north: 10"]');
  await press(page, 'Unpin');
  assert.equal(await page.locator('.chart').count(), 0);
}

async function addSource(page) {
  await page.goto('/#/add');
  const form = page.locator('#source');
  for (const [label, value] of [['Brokers', process.env.BROKER], ['Topic', process.env.TOPIC], ['Name', 'visits']]) await form.getByLabel(label).fill(value);
  await press(form, 'Preview');
  await page.waitForSelector('td:text("/pricing")');
  await press(form, 'Create');
  await page.waitForSelector('.chart[aria-label="/pricing: 12"]');
  await elsewhere(page, 'ALTER TABLE visits PAUSE');
  await page.waitForSelector('.problem:has-text("is paused")');
  await page.goto('/#/graph');
  await page.waitForSelector('#graph a:has-text("visits") .box.stalled');
  await elsewhere(page, 'ALTER TABLE visits RESUME');
  await page.waitForSelector('#graph a:has-text("visits") .box.healthy');
  await page.selectOption('#level', 'fragments');
  await page.waitForSelector('#graph a:has-text("HashAgg"):has-text("sales_2024_summary")');
}

async function editor(page) {
  assert.match(await run(page, 'SELECT 9007199254740993 AS n'), /9007199254740993/);
  assert.match(await run(page, 'SELECT 1;\nSELECT * FROM nowhere'), /SELECT \* FROM nowhere\n {14}\^/);
  await clear(page);
  for (const [typed, offered] of [['SELECT * FROM visi', 'visits'], ['ts WHERE pag', 'page']]) {
    await page.keyboard.type(typed, { delay: 20 });
    await page.waitForSelector(`[role=option]:has-text("${offered}")`);
  }
  await page.keyboard.press('Control+Enter');
  await page.waitForSelector('[role=listbox]', { state: 'detached' });
  await page.waitForSelector('button.first:enabled');
  await run(page, "SELECT '=1+1' AS t, 'é' AS u;");
  const [download] = await Promise.all([page.waitForEvent('download'), press(page, 'Download CSV')]);
  assert.equal(fs.readFileSync(await download.path(), 'utf8'), '\ufefft,u\n"\'=1+1",é\n');
  await press(page, 'Chart');
  await page.waitForSelector('.chart[aria-label="=1+1: 1"]');
  await run(page, "SELECT d::date, sum(1), sum(2) FROM (VALUES ('infinity'), ('2024-01-01')) v (d) GROUP BY 1; -- it's");
  await press(page, 'Chart');
  await page.waitForSelector('.live canvas');
  assert.match(await run(page, "SET application_name = 'http://u:hush@host'"), /only for one run/);
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(localStorage)), /hush/);
  await clear(page);
  await page.keyboard.insertText("SELECT $a$'$a$ /* /* */ ' */, E'\\';'; DELETE FROM sales_2024");
  await press(page, 'Explain');
  await page.locator('#out table').nth(1).waitFor();
  assert.match(await run(page, 'SELECT count(*) AS n FROM sales_2024'), /n4/);

  const asked = Date.now();
  assert.match(await run(page, 'SELECT n FROM generate_series(1, 100000) n'), /99500 left/);
  assert(Date.now() - asked < 5000, `100,000 rows take ${Date.now() - asked} ms`);

  await start(page, '/* live */ SUBSCRIBE TO sales_2024');
  await elsewhere(page, "INSERT INTO sales_2024 VALUES ('west')");
  await page.waitForSelector('#out td:text("west")');
  await press(page, 'Cancel');

  await start(page, 'SELECT count(*) FROM generate_series(1, 100000) a, generate_series(1, 1000000) b WHERE a < b');
  await page.waitForTimeout(500);
  await press(page, 'Cancel');
  await page.waitForSelector('#out:has-text("Cancelled")');
  const active = "SELECT count(*) AS n FROM eddy_catalog.sessions WHERE statement LIKE 'SELECT count(*) FROM generate%'";
  for (let left = 50; !/n0/.test(await run(page, active)); left--) assert(left > 0, 'the statement still runs');
}

async function replay(page) {
  fs.writeFileSync(`${process.env.FOLDER}/orders.json`, '{"id":1,"total":5}\n{"id":2,"total":"many"}\n{"id":3,"total":"few"}\n');
  await run(page, `CREATE SOURCE orders (id int, total int) WITH (connector = 'file', path = '${process.env.FOLDER}/*.json') FORMAT PLAIN ENCODE JSON;
    CREATE MATERIALIZED VIEW totals AS SELECT sum(total) FROM orders`);
  await page.goto('/#/errors');
  await page.click('.panel:has-text("2 × decode") summary');
  await page.getByText('{"id":2,"total":"many"}').waitFor();
  await press(page, 'Replay…');
  await page.waitForURL(/sql/);
  assert.match(await run(page), /REPLAY 2/);
}

async function thousandFragments(page) {
  await page.goto('/#/graph');
  await page.waitForSelector('#graph a');
  const many = { relations: [], fragments: [], edges: [] };
  for (let job = 1; job <= 250; job++) {
    many.relations.push({ id: job, schema: 'public', name: `view_${job}`, kind: 'materialized view', depends_on: [], output: job * 4 });
    for (let n = 1; n <= 4; n++) many.fragments.push({ id: job * 4 - 4 + n, job, operators: ['Receive', 'HashAgg', 'Materialize'].slice(0, n) });
    for (let n = 1; n < 4; n++) many.edges.push({ from: { fragment: job * 4 - 4 + n }, to: { fragment: job * 4 - 3 + n } });
  }
  await page.route('**/v1/graph', route => route.fulfill({ json: many }));
  const began = Date.now();
  await page.selectOption('#level', 'fragments');
  await page.locator('#graph summary').nth(249).waitFor();
  assert(Date.now() - began < 3000, `a thousand fragments take ${Date.now() - began} ms`);
  await page.fill('main input[type=search]', 'view_77');
  await page.waitForFunction(() => document.querySelectorAll('#graph svg a').length === 4);
}

inBrowser(async page => {
  for (const workflow of [uploadAndChart, addSource, editor, replay, thousandFragments]) await workflow(page);
});
