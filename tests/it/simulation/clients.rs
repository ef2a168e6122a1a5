//! The workloads of a simulated cluster. Each runs on a frontend and checks an invariant.

use super::history::{SimulatedWriteOutcome, SimulationHistory, SimulationPhase};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use eddyline_env::clock;
use eddyline_session::{ClientProtocol, Frontend, Session, SessionOptions};
use eddyline_types::{Error, Result, SqlState};
use futures::TryStreamExt;
use futures::future::join_all;
use std::time::Duration;

/// All accounts together.
const MONEY: i64 = 8 * 100;
/// After an error.
pub const PAUSE: Duration = Duration::from_millis(50);
/// Between two statements.
pub const THINKING: Duration = Duration::from_millis(60);
/// The longest that a client waits for anything.
const SET_TIMEOUT: &str = "SET statement_timeout = '20s'";

const SCHEMA: [&str; 9] = [
    "CREATE TABLE IF NOT EXISTS loads (client text)",
    "CREATE TABLE IF NOT EXISTS numbered (id bigserial PRIMARY KEY, note text)",
    "CREATE TABLE IF NOT EXISTS tickets (n int)",
    "CREATE TABLE IF NOT EXISTS log (client text, n int, part int)",
    "CREATE TABLE IF NOT EXISTS accounts (id int PRIMARY KEY, balance int)",
    "CREATE MATERIALIZED VIEW IF NOT EXISTS parts AS SELECT part, count(*) AS rows, sum(n) AS n \
     FROM log GROUP BY part",
    "CREATE MATERIALIZED VIEW IF NOT EXISTS money AS SELECT sum(balance) AS total FROM accounts",
    "CREATE MATERIALIZED VIEW IF NOT EXISTS both AS SELECT a.id, count(*) AS rows, max(a.balance) \
     AS balance FROM accounts a JOIN log l ON l.part = a.id GROUP BY a.id",
    "INSERT INTO accounts SELECT id, 100 FROM generate_series(0, 7) AS s(id) WHERE id NOT IN \
     (SELECT id FROM accounts)",
];

/// Views and what they must be, at every moment.
const VIEWS: [(&str, &str); 3] = [
    ("parts", "SELECT part, count(*) AS rows, sum(n) AS n FROM log GROUP BY part"),
    ("money", "SELECT sum(balance) AS total FROM accounts"),
    (
        "both",
        "SELECT a.id, count(*) AS rows, max(a.balance) AS balance FROM accounts a JOIN log l ON \
         l.part = a.id GROUP BY a.id",
    ),
];

pub struct SimulatedClient<'h> {
    pub name: String,
    pub session: Session,
    pub history: &'h SimulationHistory,
}

type Rows = Vec<Vec<String>>;

impl<'h> SimulatedClient<'h> {
    pub async fn connect(
        name: String,
        frontend: &Frontend,
        history: &'h SimulationHistory,
    ) -> Result<Self> {
        let (user, database, peer) = ("root".into(), "dev".into(), name.clone());
        let session = frontend.open(SessionOptions {
            protocol: ClientProtocol::Postgres,
            user,
            proof: Default::default(),
            database,
            peer,
            settings: vec![],
        })?;
        let mut client = SimulatedClient { name, session, history };
        client.query(SET_TIMEOUT).await?;
        Ok(client)
    }

    /// Takes a new session, if it gets one.
    pub async fn reconnect(&mut self) {
        let frontend = self.session.frontend.clone();
        match Self::connect(self.name.clone(), &frontend, self.history).await {
            Ok(client) => *self = client,
            Err(error) => self.failed("connects", &error),
        }
    }

    /// Statements as psql sends them; the rows of the last one.
    pub async fn query(&mut self, sql: &str) -> Result<Rows> {
        self.session.begin_text();
        let done = self.statements(sql).await;
        let ended = self.session.end_text().await;
        let rows = done?;
        ended.map(|()| rows)
    }

    async fn statements(&mut self, sql: &str) -> Result<Rows> {
        let mut rows = Vec::new();
        for statement in self.session.parse(sql)? {
            let outcome = self.session.run(&statement).await?;
            rows.clear();
            for batch in outcome.rows.try_collect::<Vec<_>>().await? {
                let options = FormatOptions::default().with_null("NULL");
                let columns: Vec<_> = batch
                    .columns()
                    .iter()
                    .map(|c| ArrayFormatter::try_new(c, &options).expect("a text"))
                    .collect();
                rows.extend(
                    (0..batch.num_rows())
                        .map(|row| columns.iter().map(|c| c.value(row).to_string()).collect()),
                );
            }
        }
        Ok(rows)
    }

    pub fn failed(&self, what: &str, error: &Error) {
        self.history.note(&self.name, &format!("{what}: [{}] {error}", error.sqlstate().0));
    }

    pub fn goes_on(&self) -> bool {
        self.history.phase() < SimulationPhase::Still
    }

    /// Inserts rows one by one, and reads what it has written.
    async fn write(&mut self) {
        let (mut n, mut known) = (self.next_row(), Vec::new());
        while self.goes_on() {
            self.history.row(&self.name, n, SimulatedWriteOutcome::Unknown);
            match self
                .query(&format!("INSERT INTO log VALUES ('{}', {n}, {})", self.name, n % 8))
                .await
            {
                Ok(_) => {
                    self.history.row(&self.name, n, SimulatedWriteOutcome::Written);
                    self.history.done(&self.name);
                    known.push(n);
                }
                Err(error) => {
                    self.failed(&format!("row {n}"), &error);
                    if error.sqlstate() == SqlState::SERIALIZATION_FAILURE {
                        self.history.row(&self.name, n, SimulatedWriteOutcome::Refused);
                    }
                    clock::sleep(PAUSE).await;
                }
            }
            clock::sleep(THINKING).await;
            n += 1;
            if n % 8 == 0 {
                match self.query(&format!("SELECT n FROM log WHERE client = '{}'", self.name)).await
                {
                    Ok(rows) => known.iter().for_each(|n| {
                        let found = rows.iter().filter(|row| row[0] == n.to_string()).count();
                        assert_eq!(
                            found, 1,
                            "{} has written row {n} and finds it {found} times",
                            self.name
                        );
                    }),
                    Err(error) => self.failed("reads its rows", &error),
                }
            }
        }
    }

    fn next_row(&self) -> u64 {
        let rows = self.history.rows();
        rows.keys()
            .filter(|(client, _)| *client == self.name)
            .map(|(_, n)| n + 1)
            .max()
            .unwrap_or(0)
    }

    /// Moves money between accounts, in blocks.
    async fn transfer(&mut self) {
        let mut n = 0;
        while self.goes_on() {
            clock::sleep(THINKING).await;
            n += 1;
            let (from, to, sum) = (n % 8, (n * 3 + 1) % 8, n % 5 + 1);
            let moved = format!(
                "BEGIN; UPDATE accounts SET balance = balance - {sum} WHERE id = {from}; UPDATE \
                 accounts SET balance = balance + {sum} WHERE id = {to}; COMMIT"
            );
            match self.query(&moved).await {
                Ok(_) => self.history.done(&self.name),
                Err(error) => {
                    self.failed("a transfer", &error);
                    if let Err(error) = self.query("ROLLBACK").await {
                        self.failed("ROLLBACK", &error);
                    }
                    clock::sleep(PAUSE).await;
                }
            }
        }
    }

    /// Compares views with their queries, in one statement each.
    async fn read(&mut self) {
        while self.goes_on() {
            for (view, query) in VIEWS {
                match self.differences(view, query).await {
                    Ok(()) => self.history.done(&self.name),
                    Err(error) => self.failed(&format!("reads {view}"), &error),
                }
                clock::sleep(THINKING * 5).await;
            }
        }
    }

    async fn differences(&mut self, view: &str, query: &str) -> Result<()> {
        let sql = format!(
            "SELECT 'missing', * FROM ({query} EXCEPT ALL SELECT * FROM {view}) a UNION ALL \
             SELECT 'wrong', * FROM (SELECT * FROM {view} EXCEPT ALL {query}) b"
        );
        let found = self.query(&sql).await?;
        assert!(found.is_empty(), "{}: view {view} is not its query: {found:?}", self.name);
        if view == "money" {
            let total = self.query("SELECT total FROM money").await?;
            assert!(
                total.is_empty() || total == [[MONEY.to_string()]],
                "{}: {total:?} is not all money",
                self.name
            );
        }
        Ok(())
    }

    /// Makes views of what is there, and drops them again.
    async fn define(&mut self) {
        let mut n = 0;
        while self.goes_on() {
            n += 1;
            let name = format!("{}_{n}", self.name);
            let query = "SELECT client, count(*) AS rows, min(n) AS first FROM log GROUP BY client";
            match self.query(&format!("CREATE MATERIALIZED VIEW {name} AS {query}")).await {
                Ok(_) => match self.differences(&name, query).await {
                    Ok(()) => self.history.done(&self.name),
                    Err(error) => self.failed(&format!("reads {name}"), &error),
                },
                Err(error) => self.failed(&format!("creates {name}"), &error),
            }
            while let Err(error) =
                self.query(&format!("DROP MATERIALIZED VIEW IF EXISTS {name}")).await
            {
                self.failed(&format!("drops {name}"), &error);
                clock::sleep(PAUSE).await;
            }
            clock::sleep(Duration::from_secs(1)).await;
        }
    }

    /// The final check: every row is present or absent as reported to its client.
    async fn check(&mut self) -> Result<()> {
        let found = self.query("SELECT client, n, count(*) FROM log GROUP BY client, n").await?;
        for ((client, n), fate) in self.history.rows() {
            let count = found
                .iter()
                .find(|row| row[0] == client && row[1] == n.to_string())
                .map_or("0", |row| &row[2]);
            let is_right = match fate {
                SimulatedWriteOutcome::Written => count == "1",
                SimulatedWriteOutcome::Refused => count == "0",
                SimulatedWriteOutcome::Unknown => count == "0" || count == "1",
            };
            assert!(is_right, "row {n} of {client} is {fate:?} and there {count} times");
        }
        for (view, query) in VIEWS {
            self.differences(view, query).await?;
        }
        let problems = self.query("VERIFY STORE").await?;
        if !problems.is_empty() {
            // A lagging node may have verified an old version. Real damage stays, and the world
            // then fails for lack of progress.
            return Err(Error::unavailable(format!("the store has problems: {problems:?}")));
        }
        let left = self
            .query("SELECT name, status FROM eddy_catalog.jobs WHERE status <> 'running'")
            .await?;
        // After a fault of the store they start again in a moment.
        if left.is_empty() {
            Ok(())
        } else {
            Err(Error::unavailable(format!("jobs that do not run: {left:?}")))
        }
    }
}

/// Runs the clients of a frontend until they are stopped. The first frontend then runs the final
/// check.
pub async fn run(node: &'static str, frontend: &Frontend, history: &SimulationHistory) {
    let connect = async |kind: &str| loop {
        match SimulatedClient::connect(format!("{node}_{kind}"), frontend, history).await {
            Ok(client) => break client,
            Err(error) => history.note(node, &format!("no session: {error}")),
        }
        clock::sleep(PAUSE).await;
    };
    let mut first = connect("setup").await;
    for sql in SCHEMA {
        while let Err(error) = first.query(sql).await {
            first.failed("the schema", &error);
            clock::sleep(PAUSE * 4).await;
        }
    }
    let mut clients = Vec::new();
    for kind in
        ["writer", "writer2", "mover", "reader", "definer", "finder", "drawer", "locker", "loader"]
    {
        let client = connect(kind).await;
        history.joined(&client.name);
        clients.push((kind, client));
    }
    join_all(clients.iter_mut().map(|(kind, client)| async move {
        match *kind {
            "mover" => client.transfer().await,
            "reader" => client.read().await,
            "definer" => client.define().await,
            "finder" => client.find_foreign_rows().await,
            "drawer" => client.draw_numbers(node == "frontend1").await,
            "loader" => client.load_rows().await,
            "locker" => client.take_tickets().await,
            _ => client.write().await,
        }
        // In the last phase that is all there is to do.
        client.history.done(&client.name);
    }))
    .await;
    if node != "frontend1" {
        return;
    }
    while !history.behind().is_empty() {
        clock::sleep(PAUSE).await;
    }
    while let Err(error) = first.check().await {
        first.failed("checks", &error);
        clock::sleep(PAUSE).await;
    }
    history.enter(SimulationPhase::Over);
}
