// Drives the console as a person would: `test_console.py` starts a server for it.
const { chromium } = require('playwright-core');
const assert = require('node:assert');
const fs = require('node:fs');

const [address, images] = process.argv.slice(2);
const axe = fs.readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');

async function run(page, sql) {
  await page.goto(`${address}/#/sql`);
  await page.fill('#sql', sql);
  await page.keyboard.press('Control+Enter');
  await page.waitForFunction(() => !/Running/.test(document.querySelector('#out').textContent) && document.querySelector('#out').textContent);
  return page.textContent('#out');
}

(async () => {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? '/usr/bin/chromium' });
  const context = await browser.newContext({ viewport: { width: 1440, height: 900 } });
  const page = await context.newPage();
  const wrong = [];
  page.on('pageerror', error => wrong.push(error.message));

  // A view from the editor is in the tree and in the graph, and its rows change while one looks.
  const visits = "CREATE SOURCE page_visits (user_id BIGINT, url VARCHAR) WITH (connector = 'datagen', fields.user_id.min = '1', fields.user_id.max = '20', datagen.rows.per.second = '20') FORMAT PLAIN ENCODE JSON";
  await run(page, `${visits}; CREATE MATERIALIZED VIEW visit_counts AS SELECT user_id, count(*) AS visits FROM page_visits GROUP BY user_id`);
  await page.waitForSelector('#tree a:has-text("visit_counts")');
  await page.goto(`${address}/#/graph`);
  await page.click('svg a:has-text("visit_counts")');
  await page.waitForSelector('#rows tr.changed');

  // Numbers beyond 2^53 are exact, and a wrong statement says where.
  assert.match(await run(page, 'SELECT 9007199254740993 AS n'), /9007199254740993/);
  assert.match(await run(page, 'SELECT 1;\nSELECT * FROM nowhere'), /SELECT \* FROM nowhere\n {14}\^/);

  // A downloaded result keeps a formula text.
  await run(page, "SELECT '=1+1' AS t, 'é' AS u");
  const [download] = await Promise.all([page.waitForEvent('download'), page.click('#download')]);
  assert.equal(fs.readFileSync(await download.path(), 'utf8'), '\ufefft,u\n"\'=1+1",é\n');

  // A hundred thousand rows do not hang it.
  const asked = Date.now();
  await run(page, 'SELECT n FROM generate_series(1, 100000) n');
  await page.waitForSelector('#out button:has-text("99500 left")');
  assert(Date.now() - asked < 5000, `100,000 rows take ${Date.now() - asked} ms`);

  // A long statement can be cancelled: the server stops working on it.
  await page.fill('#sql', 'SELECT count(*) FROM generate_series(1, 100000) a, generate_series(1, 1000000) b WHERE a < b');
  await page.click('#run');
  await page.waitForTimeout(500);
  await page.click('#stop');
  await page.waitForSelector('#out:has-text("Cancelled")');
  const active = "SELECT count(*) AS n FROM eddy_catalog.sessions WHERE statement LIKE 'SELECT count(*) FROM generate%'";
  for (let left = 50, told; !/^n0/.test((told = await run(page, active))); left--) assert(left > 0, `the statement still runs: ${told}`);

  // A row that could not be read is found, and read again once its column fits.
  fs.writeFileSync(`${process.env.FOLDER}/orders.json`, '{"id":1,"total":5}\n{"id":2,"total":"many"}\n');
  await run(page, `CREATE TABLE orders (id BIGINT PRIMARY KEY, total INT) WITH (connector = 'file', path = '${process.env.FOLDER}/*.json') FORMAT PLAIN ENCODE NDJSON`);
  await run(page, 'CREATE TABLE orders_text (id BIGINT PRIMARY KEY, total TEXT)');
  await page.goto(`${address}/#/errors`);
  await page.click('button:has-text("Replay")');
  const replay = await page.inputValue('#sql');
  assert.match(replay, /^REPLAY ERRORS OF "public"\."orders" WHERE id = -?\d+$/);
  const replayed = await run(page, replay.replace(' WHERE', ' INTO orders_text WHERE'));
  assert.match(await run(page, 'SELECT total FROM orders_text'), /many/, replayed);

  // The pages list the catalog's objects, their state and their errors.
  await run(page, 'CREATE TABLE totals (id BIGINT PRIMARY KEY, total INT)');
  await run(page, 'CREATE MATERIALIZED VIEW ratios AS SELECT id, 10 / total AS ratio FROM totals');
  await run(page, 'INSERT INTO totals VALUES (9007199254740993, 5), (2, 0)');
  for (const [path, wanted] of [
    ['', ['totals', 'ratios', 'materialized view', 'ready']],
    ['#/graph', ['<path', 'running']],
    // A JavaScript number would round the last digit to 2.
    ['#/relation/public.ratios', ['9007199254740993', 'CREATE MATERIALIZED VIEW']],
    ['#/errors', ['division by zero']],
  ]) {
    const fresh = await browser.newPage();
    await fresh.goto(`${address}/${path}`);
    for (const text of wanted) {
      for (let left = 300; !(await fresh.innerHTML('body')).includes(text); left--) {
        assert(left > 0, `/${path} lacks ${text}`);
        await fresh.waitForTimeout(100);
      }
    }
    await fresh.close();
  }

  // Fragments with their shards; a thousand of them are in parts that can be opened, and found by name.
  await page.goto(`${address}/#/graph`);
  await page.selectOption('#level', 'fragments');
  await page.waitForSelector('#graph a:has-text("HashAgg")');
  const many = { relations: [], fragments: [], edges: [] };
  for (let job = 1; job <= 250; job++) {
    many.relations.push({ id: job, schema: 'public', name: `view_${job}`, kind: 'materialized view', depends_on: [], output: job * 4 });
    for (let n = 1; n <= 4; n++) many.fragments.push({ id: job * 4 - 4 + n, job, operators: ['Receive', 'HashAgg', 'Materialize'].slice(0, n) });
    for (let n = 1; n < 4; n++) many.edges.push({ from: { fragment: job * 4 - 4 + n }, to: { fragment: job * 4 - 3 + n } });
  }
  await page.route('**/v1/graph', route => route.fulfill({ json: many }));
  const began = Date.now();
  await page.selectOption('#level', 'relations');
  await page.selectOption('#level', 'fragments');
  await page.waitForSelector('#graph summary');
  assert(Date.now() - began < 3000, `a thousand fragments take ${Date.now() - began} ms`);
  assert.equal(await page.locator('#graph summary').count(), 250);
  await page.locator('#graph summary').first().click();
  await page.waitForSelector('#graph details svg a');
  await page.fill('main input[type=search]', 'view_77');
  await page.waitForFunction(() => document.querySelectorAll('#graph svg a').length === 4);
  await page.unroute('**/v1/graph');

  // Every page, wide and narrow, light and dark: nothing that keeps people out, nothing wider than the window.
  for (const [width, colorScheme] of [[1440, 'light'], [390, 'dark'], [1440, 'dark'], [390, 'light']]) {
    const look = await (await browser.newContext({ viewport: { width, height: 900 }, colorScheme })).newPage();
    for (const [name, path] of [['overview', ''], ['sql', '#/sql'], ['graph', '#/graph'], ['view', '#/relation/public.visit_counts'], ['errors', '#/errors'], ['cluster', '#/cluster']]) {
      await look.goto(`${address}/${path}`);
      await look.waitForTimeout(name === 'overview' || name === 'view' ? 5000 : 1000);
      await look.evaluate(axe);
      const { violations } = await look.evaluate(() => axe.run());
      const serious = violations.filter(v => ['serious', 'critical'].includes(v.impact)).map(v => `${v.id}: ${v.nodes.map(n => n.target).slice(0, 3)}`);
      if (serious.length) wrong.push(`${name} ${width} ${colorScheme}: ${serious}`);
      if (await look.evaluate(() => document.documentElement.scrollWidth > innerWidth)) wrong.push(`${name} is wider than ${width}`);
      if (images && ['overview', 'view', 'graph'].includes(name)) await look.screenshot({ path: `${images}/console-${name}-${width}-${colorScheme}.png` });
    }
  }
  await browser.close();
  assert.deepStrictEqual(wrong, []);
  console.log('the console works');
})().catch(error => { console.error(error); process.exit(1); });
