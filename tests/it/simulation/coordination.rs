//! Workloads in which the clients of different frontends rely on each other: reads of each other's
//! rows, row IDs, a sequence that is restarted, and an advisory lock.

use super::clients::{PAUSE, SimulatedClient, THINKING};
use eddyline_env::clock;
use eddyline_types::{Error, Result};
use std::time::Duration;

/// Each restart of the sequence skips more numbers than are ever drawn.
const NUMBERS_PER_RESTART: i64 = 1000;
const LOAD_ROWS: u64 = 2000;

impl SimulatedClient<'_> {
    /// Looks for a row as soon as any writer has had it acknowledged.
    pub async fn find_foreign_rows(&mut self) {
        while self.goes_on() {
            let Some((client, n)) = clock::timeout(THINKING, self.history.next_written()).await
            else {
                continue;
            };
            let query = format!("SELECT n FROM log WHERE client = '{client}' AND n = {n}");
            match self.query(&query).await {
                Ok(rows) => {
                    assert_eq!(rows.len(), 1, "{} misses row {n} of {client}", self.name);
                    self.history.done(&self.name);
                }
                Err(error) => self.failed("reads a foreign row", &error),
            }
            clock::sleep(THINKING * 3).await;
        }
    }

    /// Draws numbers, which must be new and above the last restart that was acknowledged.
    pub async fn draw_numbers(&mut self, restarts: bool) {
        let mut round = 0;
        while self.goes_on() {
            clock::sleep(THINKING * 4).await;
            round += 1;
            if restarts && round % 5 == 0 {
                let first = super::elapsed().as_millis() as i64 * NUMBERS_PER_RESTART;
                let restart = format!("ALTER SEQUENCE numbered_id_seq RESTART WITH {first}");
                match self.query(&restart).await {
                    Ok(_) => self.history.raise_lowest_number(first),
                    Err(error) => self.failed("restarts the sequence", &error),
                }
            }
            let lowest = self.history.lowest_number();
            match self.query("INSERT INTO numbered (note) VALUES ('') RETURNING id").await {
                Ok(rows) => {
                    let number: i64 = rows[0][0].parse().expect("a number");
                    assert!(number >= lowest, "{} drew {number}, below {lowest}", self.name);
                    assert!(self.history.is_new_number(number), "{number} was drawn twice");
                    self.history.done(&self.name);
                }
                Err(error) => self.failed("draws a number", &error),
            }
        }
    }

    /// Loads a table without a key, faster than epochs advance while the clock is behind. Adding a
    /// column restarts the table's job, which must not give out its row IDs again.
    pub async fn load_rows(&mut self) {
        let (mut loaded, mut round) = (0, 0);
        while self.goes_on() {
            clock::sleep(THINKING * 4).await;
            round += 1;
            if round % 4 == 0 {
                let add =
                    format!("ALTER TABLE loads ADD COLUMN c{} int", super::elapsed().as_millis());
                if let Err(error) = self.query(&add).await {
                    self.failed("adds a column", &error);
                }
            }
            let load = format!(
                "INSERT INTO loads SELECT '{}' FROM generate_series(1, {LOAD_ROWS})",
                self.name
            );
            let count = format!("SELECT count(*) FROM loads WHERE client = '{}'", self.name);
            match self.query(&load).await {
                Ok(_) => loaded += LOAD_ROWS,
                Err(error) => self.failed("loads rows", &error),
            }
            if let Ok(rows) = self.query(&count).await {
                let found: u64 = rows[0][0].parse().expect("a number");
                assert!(found >= loaded, "{} finds {found} of {loaded} rows", self.name);
                loaded = found;
                self.history.done(&self.name);
            }
        }
    }

    /// Adds the next ticket, protected by nothing but an advisory lock.
    pub async fn take_tickets(&mut self) {
        while self.goes_on() {
            clock::sleep(THINKING * 4).await;
            match self.take_ticket().await {
                Ok(()) => self.history.done(&self.name),
                Err(error) => {
                    self.failed("takes a ticket", &error);
                    // A session that has lost its lock is ended.
                    self.reconnect().await;
                    clock::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn take_ticket(&mut self) -> Result<()> {
        self.query("BEGIN").await?;
        let lock = self.session.lock_until_transaction_ends(1);
        let late = || Err(Error::unavailable("the advisory lock was not granted"));
        clock::timeout(Duration::from_secs(20), lock).await.unwrap_or_else(late)?;
        let counts = self.query("SELECT count(*), count(DISTINCT n) FROM tickets").await?;
        assert_eq!(counts[0][0], counts[0][1], "two clients have held the advisory lock");
        clock::sleep(THINKING * 2).await;
        self.query(&format!("INSERT INTO tickets VALUES ({}); COMMIT", counts[0][0]))
            .await
            .map(drop)
    }
}
