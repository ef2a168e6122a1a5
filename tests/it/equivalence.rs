//! Random materialized views must equal their queries after every change, in the batch engine and
//! in PostgreSQL.
//!
//! Some views are created during writes, and the server is killed at random. A third of the seeds
//! use a parallelism that does not divide the vnodes, and backfill pages of three rows, so that
//! backfills span barriers. In another third, state is evicted and every epoch spills.
//!
//! A failure prints its seed. `EDDYLINE_SEED=n` repeats it and prints its statements; `n..m` runs a
//! range. `EDDYLINE_VIEWS=n` compares that many views with PostgreSQL.

mod expressions;
mod generator;
mod ordered;
mod recursive;
mod subqueries;
mod typed;

use crate::harness::postgres::PostgresServer;
use crate::harness::{TestServer, error_text, rows, sized};
use generator::{RandomView, ViewGenerator};
use tokio_postgres::Client;

const VIEWS_PER_SEED: usize = 8;
const STEPS_PER_SEED: usize = 10;
/// How often a step ends with a crash.
const RESTART_PERCENT: u32 = 2;

struct RestartableServer {
    dir: tempfile::TempDir,
    flags: &'static [&'static str],
    fail_points: &'static str,
    /// The server and two clients.
    running: Option<(TestServer, Client, Client)>,
}

impl RestartableServer {
    fn new(flags: &'static [&'static str], fail_points: &'static str) -> Self {
        // The property is about results, not about disks: memory-backed files make fsync cheap.
        let fast = std::path::Path::new("/dev/shm");
        let dir = if fast.is_dir() { tempfile::tempdir_in(fast) } else { tempfile::tempdir() }
            .expect("a directory");
        RestartableServer { dir, flags, fail_points, running: None }
    }

    async fn restart(&mut self) {
        if let Some((server, ..)) = self.running.take() {
            server.kill_hard();
        }
        let variables = [("EDDYLINE_FAILPOINTS", self.fail_points)];
        let server = TestServer::start_with(self.dir.path(), self.flags, &variables);
        let (first, second) = (server.connect().await, server.connect().await);
        self.running = Some((server, first, second));
    }

    fn clients(&self) -> (&Client, &Client) {
        let (_, first, second) = self.running.as_ref().expect("it was started");
        (first, second)
    }
}

/// Runs the statements of one seed.
#[derive(Clone, Copy)]
struct SeedRun<'a> {
    seed: u64,
    reference: Option<&'a Client>,
    trace: bool,
}

impl SeedRun<'_> {
    async fn execute(self, client: &Client, sql: &str) -> Result<(), String> {
        let SeedRun { seed, trace, .. } = self;
        if trace {
            println!("{sql};");
        }
        client
            .batch_execute(sql)
            .await
            .map_err(|e| format!("seed {seed}: {sql}\n{}", error_text(&e)))
    }

    /// Runs a statement on PostgreSQL, if there is one.
    async fn also(self, sql: &str) -> Result<(), String> {
        let SeedRun { seed, reference, .. } = self;
        match reference {
            Some(client) => client
                .batch_execute(sql)
                .await
                .map_err(|e| format!("seed {seed}: PostgreSQL refuses {sql}\n{}", error_text(&e))),
            None => Ok(()),
        }
    }

    /// Compares a view with its query, here and on PostgreSQL.
    async fn compare(self, client: &Client, view: &RandomView, step: usize) -> Result<(), String> {
        let SeedRun { seed, reference, .. } = self;
        let sorted = async |sql: &str| {
            let mut all = rows(client, sql).await;
            all.sort();
            all
        };
        let incremental = sorted(&format!("SELECT * FROM {}", view.name)).await;
        let batch = sorted(&view.query).await;
        // Sums of doubles may differ in their last digits.
        if incremental != batch
            && normalize_numbers(incremental.clone()) != normalize_numbers(batch.clone())
        {
            let missing: Vec<_> =
                batch.iter().filter(|r| !incremental.contains(r)).take(5).collect();
            let extra: Vec<_> = incremental.iter().filter(|r| !batch.contains(r)).take(5).collect();
            return Err(format!(
                "seed {seed}, step {step}: {} AS {}\nview has {} rows, batch {}; missing \
                     {missing:?}, wrong {extra:?}",
                view.name,
                view.query,
                incremental.len(),
                batch.len()
            ));
        }
        if let Some(reference) = reference {
            let theirs = normalize_numbers(rows(reference, &view.query).await);
            let ours = normalize_numbers(batch);
            if ours != theirs {
                let missing: Vec<_> = theirs.iter().filter(|r| !ours.contains(r)).take(5).collect();
                let extra: Vec<_> = ours.iter().filter(|r| !theirs.contains(r)).take(5).collect();
                return Err(format!(
                    "seed {seed}, step {step}: {} AS {}\nPostgreSQL has {} rows, we {}; \
                         missing {missing:?}, wrong {extra:?}",
                    view.name,
                    view.query,
                    theirs.len(),
                    ours.len()
                ));
            }
        }
        Ok(())
    }

    /// A sort above the query gives the order that it gives above the stored rows.
    async fn compare_orders(
        self,
        client: &Client,
        generator: &mut ViewGenerator,
        views: &[RandomView],
    ) -> Result<(), String> {
        let SeedRun { seed, reference, .. } = self;
        for view in views {
            let Some((shown, keys)) = generator.sort_keys(view) else { continue };
            let sql = format!("SELECT {shown} FROM ({}) q ORDER BY {keys}", view.query);
            let computed = rows(client, &sql).await;
            let expected = rows(
                reference.unwrap_or(client),
                &format!("SELECT {shown} FROM {} ORDER BY {keys}", view.name),
            )
            .await;
            if computed != expected {
                return Err(format!("seed {seed}: {sql}\ngives {computed:?}\nnot {expected:?}"));
            }
        }
        Ok(())
    }

    /// Rules that only make a query faster change nothing.
    async fn compare_optimizers(
        self,
        client: &Client,
        second: &Client,
        views: &[RandomView],
    ) -> Result<(), String> {
        let seed = self.seed;
        self.execute(second, "SET eddy_optimizer = off").await?;
        for view in views {
            let fast = normalize_numbers(rows(client, &view.query).await);
            let plain = normalize_numbers(rows(second, &view.query).await);
            if fast != plain {
                return Err(format!(
                    "seed {seed}: {}\noptimised {fast:?}\nplain {plain:?}",
                    view.query
                ));
            }
        }
        self.execute(second, "RESET eddy_optimizer").await
    }
}

/// Returns the number of comparisons, or the first difference.
async fn one_seed(
    instance: &mut RestartableServer,
    reference: Option<&Client>,
    seed: u64,
    trace: bool,
) -> Result<usize, String> {
    let mut generator = ViewGenerator::new(seed);
    let run = SeedRun { seed, reference, trace };
    for sql in generator.tables() {
        run.execute(instance.clients().0, &sql).await?;
        run.also(&sql).await?;
    }
    let mut views: Vec<RandomView> = Vec::new();
    let mut compared = 0;
    let mut step = 0;
    while step < STEPS_PER_SEED || views.len() < VIEWS_PER_SEED {
        step += 1;
        // Views come before, between and after the data.
        if views.len() < VIEWS_PER_SEED && generator.chance(70) {
            let view = generator.view(&views);
            let create = format!("CREATE MATERIALIZED VIEW {} AS {}", view.name, view.query);
            let meanwhile = if generator.chance(50) { generator.changes() } else { Vec::new() };
            let (first, second) = instance.clients();
            let change = async {
                for change in &meanwhile {
                    run.execute(second, &change.sql).await?;
                    run.also(&change.postgres.join("; ")).await?;
                }
                Ok::<_, String>(())
            };
            let (created, changed) = tokio::join!(run.execute(first, &create), change);
            created?;
            changed?;
            run.also(&format!("CREATE VIEW {} AS {}", view.name, view.query)).await?;
            views.push(view);
        }
        for change in generator.changes() {
            run.execute(instance.clients().0, &change.sql).await?;
            run.also(&change.postgres.join("; ")).await?;
        }
        if generator.chance(RESTART_PERCENT) {
            if trace {
                println!("-- kill -9");
            }
            instance.restart().await;
        }
        let client = instance.clients().0;
        for view in &views {
            run.compare(client, view, step).await?;
            compared += 1;
        }
    }
    let (client, second) = instance.clients();
    run.compare_orders(client, &mut generator, &views).await?;
    run.compare_optimizers(client, second, &views).await?;
    for name in views.iter().rev().map(|v| &v.name) {
        run.execute(instance.clients().0, &format!("DROP MATERIALIZED VIEW {name}")).await?;
    }
    for sql in generator.drops() {
        run.execute(instance.clients().0, &sql).await?;
        run.also(&format!("{sql} CASCADE")).await?;
    }
    Ok(compared)
}

/// Sorts the rows, rounds fractions to 14 digits and drops the sign of zero: the engines differ in
/// those.
fn normalize_numbers(mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    for cell in rows.iter_mut().flatten().filter(|c| c.contains('.') || *c == "-0") {
        if let Ok(number) = cell.parse::<f64>() {
            *cell = if number.fract() == 0.0 {
                format!("{}", number + 0.0)
            } else {
                format!("{number:.13e}")
            };
        }
    }
    rows.sort();
    rows
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn views_equal_their_batch_answers() {
    check_views(sized(48, 480, 480), None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn random_views_equal_those_of_postgres() {
    let postgres = PostgresServer::start().await;
    let reference = postgres.connect("equivalence").await;
    let given = std::env::var("EDDYLINE_VIEWS").ok().map(|count| count.parse().expect("a number"));
    check_views(given.unwrap_or(sized(32, 160, 12_000)), Some(&reference)).await;
}

async fn check_views(count: usize, reference: Option<&Client>) {
    let mut instances = [
        RestartableServer::new(&[], ""),
        RestartableServer::new(&["--parallelism", "3", "--backfill-rows", "3"], ""),
        RestartableServer::new(&[], "actors_spill_early=error;actors_evict=error"),
    ];
    for instance in &mut instances {
        instance.restart().await;
    }
    let wanted = std::env::var("EDDYLINE_SEED").ok();
    let number = |text: &str| {
        text.parse::<u64>()
            .unwrap_or_else(|_| panic!("EDDYLINE_SEED is a number or two (3..7), not {text}"))
    };
    let seeds = match &wanted {
        Some(text) => match text.split_once("..") {
            Some((first, end)) => number(first)..number(end),
            None => number(text)..number(text) + 1,
        },
        None => 0..(count / VIEWS_PER_SEED) as u64,
    };
    let trace = seeds.end - seeds.start == 1;
    let mut cases = 0;
    let mut compared = 0;
    let mut failures = Vec::new();
    for seed in seeds {
        match one_seed(&mut instances[seed as usize % 3], reference, seed, trace).await {
            Ok(n) => compared += n,
            Err(failure) => {
                failures.push(failure);
                // The failed seed's tables still exist, so later seeds would not start clean.
                break;
            }
        }
        cases += VIEWS_PER_SEED;
    }
    println!("{cases} views, {compared} comparisons");
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!(wanted.is_some() || cases >= count);
}
