// Every page, wide and narrow, light and dark: it loads, is accessible, and fits the window.
const fs = require('node:fs');
const { inBrowser, press } = require('./browser.js');

const AXE = fs.readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');
/** Each with its route, and what shows that it has loaded. */
const PAGES = [
  ['overview', '', '.objects tr:nth-child(300)'],
  ['sql', 'sql', '.cm-content'],
  ['lineage', 'graph', '#graph details:first-of-type .box.stalled'],
  ['view', 'relation/public.revenue_by_city', '#fragments td'],
  ['sink', 'relation/public.warehouse_webhook', '[aria-label=Delivery]'],
  ['source', 'relation/public.events', '[aria-label=Splits]'],
  ['errors', 'errors', 'text=division by zero'],
  ['cluster', 'cluster', 'main td'],
  ['add', 'add', '#source'],
  ['dashboard', 'dashboard', '.panel:nth-child(4) canvas'],
];

inBrowser(async (page, problems) => {
  for (const view of ['revenue_by_channel', 'revenue_by_city', 'large_orders', 'order_count']) {
    await page.goto(`/#/relation/public.${view}`);
    await press(page, 'Pin to dashboard');
  }
  await page.goto('/#/graph');
  await page.fill('main [type=search]', 'tenant_77');
  await page.waitForFunction(() => document.querySelectorAll('#graph svg a').length === 3 && !document.querySelector('#graph summary'));

  for (const [width, colorScheme] of [[390, 'dark'], [390, 'light'], [1440, 'dark'], [1440, 'light']]) {
    await page.setViewportSize({ width, height: 900 });
    await page.emulateMedia({ colorScheme });
    await page.reload();
    await page.evaluate(AXE);
    for (const [name, route, loaded] of PAGES) {
      const label = `${name}-${width}-${colorScheme}`;
      await page.goto(`/#/${route}`);
      await page.waitForSelector(loaded);
      const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
      const found = violations.filter(({ impact }) => ['serious', 'critical'].includes(impact)).map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
      if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) found.push('wider than the window');
      problems.push(...[...found, ...await page.locator('[role=alert]').allTextContents()].map(problem => `${label}: ${problem}`));
      if (process.env.CONSOLE_IMAGES) await page.screenshot({ path: `${process.env.CONSOLE_IMAGES}/console-${label}.png` });
    }
  }
});
