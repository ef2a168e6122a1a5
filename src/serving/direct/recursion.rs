//! WITH RECURSIVE in a direct plan. One that does not end within the run's limits falls back, like
//! any other large query.

use super::{DirectResult, DirectRows, DirectRun, require};
use eddyline_expr::direct::{DirectNode, group_numbers};
use eddyline_types::key::canonical;

/// What a round counts as.
const ROUND_ROWS: usize = 32;

impl DirectRun<'_> {
    pub(super) async fn recursion(
        &mut self,
        name: &str,
        [start, step]: [&DirectNode; 2],
        is_distinct: bool,
    ) -> DirectResult<DirectRows> {
        let mut rounds = Vec::new();
        let mut found = self.node(start).await?;
        loop {
            if is_distinct && found.count > 0 {
                found = self.unseen(&rounds, found)?;
            }
            self.spend(ROUND_ROWS + found.count, found.bytes())?;
            rounds.push(found.clone());
            if found.count == 0 {
                return DirectRows::together(rounds);
            }
            self.work_tables.push((name.to_owned(), found));
            found = self.node(step).await?;
            self.work_tables.pop();
        }
    }

    /// The distinct rows that no earlier round has.
    fn unseen(&mut self, rounds: &[DirectRows], found: DirectRows) -> DirectResult<DirectRows> {
        require(!found.columns.is_empty())?;
        let seen: usize = rounds.iter().map(|round| round.count).sum();
        self.spend(seen, 0)?;
        let all = DirectRows::together(rounds.iter().cloned().chain([found]).collect())?;
        let (_, firsts) =
            group_numbers(&all.columns.iter().map(canonical).collect::<Result<Vec<_>, _>>()?)?;
        all.picked(&firsts.into_iter().filter(|row| *row as usize >= seen).collect())
    }
}
