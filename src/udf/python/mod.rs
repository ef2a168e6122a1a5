//! A Python function in a process of its own, which runs `worker.py`.
//!
//! A message in either direction is one byte for its kind, four for its length in little-endian
//! order, and a payload.

use crate::runtime::{self, Batch, BatchOutcome, FailurePolicy, FunctionRuntime};
use crate::wire;
use arrow::array::{AsArray, new_empty_array};
use async_trait::async_trait;
use eddyline_env::clock;
use eddyline_protocol::function::Routine;
use eddyline_types::{Error, Result};
use serde_json::json;
use std::io;
use std::process::Stdio;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// Imports are slow, so top-level code may run this long even with a shorter timeout.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The worker interrupts a call itself. It is killed if that takes longer.
const GRACE: Duration = Duration::from_secs(2);

static INTERPRETER: OnceLock<String> = OnceLock::new();

/// Sets the program that runs Python functions in this process. The first call wins.
pub fn set_interpreter(program: &str) {
    INTERPRETER.get_or_init(|| program.to_owned());
}

pub(crate) struct PythonWorker {
    routine: Arc<Routine>,
    process: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    // The server's settings hold its keys.
    for (name, _) in
        std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("EDDYLINE_"))
    {
        command.env_remove(name);
    }
    // Workers run in parallel already. Thread pools and Arrow's own allocator would reserve much of
    // the memory limit.
    for (name, value) in [
        ("OMP_NUM_THREADS", "1"),
        ("OPENBLAS_NUM_THREADS", "1"),
        ("ARROW_DEFAULT_MEMORY_POOL", "system"),
    ] {
        command.env(name, std::env::var_os(name).unwrap_or(value.into()));
    }
    command
        .args(["-c", include_str!("worker.py")])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true);
    command
}

impl PythonWorker {
    pub async fn start(routine: &Arc<Routine>) -> Result<Self> {
        let program = INTERPRETER.get().map_or("python3", String::as_str);
        let absent = |why: &str| {
            runtime::unavailable(routine, &format!("the interpreter {program} {why}"))
                .with_hint("Start every node with --python set to an interpreter that has pyarrow.")
        };
        let mut process = command(program)
            .spawn()
            .map_err(|error| absent(&format!("does not start: {error}")))?;
        if let Some(id) = process.id() {
            eddyline_env::scheduling::SchedulingClass::Producer.set_time_slice(id);
        }
        let (input, output) = process
            .stdin
            .take()
            .zip(process.stdout.take())
            .ok_or_else(|| Error::internal("a worker has no pipes"))?;
        let mut worker = PythonWorker {
            routine: routine.clone(),
            process,
            input,
            output: BufReader::with_capacity(1 << 16, output),
        };
        let limit = routine.timeout().max(LOAD_TIMEOUT);
        match clock::timeout(limit, worker.load()).await {
            Some(Ok((b'L', _))) => Ok(worker),
            Some(Ok((b'A', _))) => Err(absent("cannot import pyarrow")),
            Some(Ok((_, message))) => {
                Err(runtime::while_loading(&worker.failure(&String::from_utf8_lossy(&message))))
            }
            Some(Err(_)) => Err(absent(&format!(
                "ended while it loaded the function ({})",
                worker.exit_status().await
            ))),
            None => Err(runtime::while_loading(&runtime::failure(
                routine,
                &format!("did not load within {} s", limit.as_secs()),
            ))),
        }
    }

    async fn load(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let Routine { function, definition, .. } = self.routine.as_ref();
        let description = json!({
            "name": function.name,
            "source": function.body,
            "kind": self.routine.kind(),
            "column": wire::scalar_column(&self.routine),
            "arguments": function.arguments.len(),
            "timeout": self.routine.timeout().as_secs_f64(),
            "memory": definition.memory_bytes,
        });
        let result = wire::encode(&[new_empty_array(&self.routine.result_type())], 0)
            .map_err(io::Error::other)?;
        // A worker without pyarrow may have answered and ended already.
        let _ = self.send(b'D', description.to_string().as_bytes()).await;
        let _ = self.send(b'T', &result).await;
        self.receive().await
    }

    async fn send(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        self.input.write_all(&[&[kind], &length.to_le_bytes()[..], payload].concat()).await
    }

    async fn receive(&mut self) -> io::Result<(u8, Vec<u8>)> {
        let (kind, length) = (self.output.read_u8().await?, self.output.read_u32_le().await?);
        let mut payload = vec![0; length as usize];
        self.output.read_exact(&mut payload).await?;
        Ok((kind, payload))
    }

    async fn exit_status(&mut self) -> String {
        clock::timeout(GRACE, self.process.wait())
            .await
            .and_then(|status| Some(status.ok()?.to_string()))
            .unwrap_or("no status".into())
    }

    /// The worker's text has what follows the function's name, and then the traceback.
    fn failure(&self, text: &str) -> Error {
        match text.split_once('\x1f').unwrap_or((text, "")) {
            ("timeout", _) => runtime::time_limit(&self.routine),
            ("memory", _) => runtime::memory_limit(&self.routine),
            (what, traceback) => runtime::traced_failure(&self.routine, what, traceback),
        }
    }

    fn rows(&self, stream: &[u8], is_stopped: bool) -> Result<BatchOutcome> {
        let batch = wire::decode(stream)?;
        let texts = batch
            .columns()
            .get(1)
            .and_then(|errors| errors.as_string_opt::<i32>())
            .into_iter()
            .flatten();
        let errors =
            texts.enumerate().filter_map(|(row, text)| Some((row, self.failure(text?)))).collect();
        Ok(BatchOutcome::Rows {
            results: wire::results(&self.routine, batch.column(0), errors)?,
            is_stopped,
        })
    }
}

#[async_trait]
impl FunctionRuntime for PythonWorker {
    async fn call(&mut self, batch: Batch<'_>) -> Result<BatchOutcome> {
        let kind = if batch.policy == FailurePolicy::Abort { b'A' } else { b'I' };
        let limit = self.routine.timeout() + GRACE;
        let request = match wire::encode(batch.arguments, batch.rows) {
            Ok(request) => request,
            Err(error) => {
                return Ok(BatchOutcome::Thrown(runtime::failure(&self.routine, error.message())));
            }
        };
        if !matches!(clock::timeout(limit, self.send(kind, &request)).await, Some(Ok(()))) {
            return Err(runtime::unavailable(&self.routine, "its worker takes no input"));
        }
        loop {
            let (kind, payload) = match clock::timeout(limit, self.receive()).await {
                Some(Ok(message)) => message,
                Some(Err(_)) => {
                    let status = self.exit_status().await;
                    return Ok(BatchOutcome::Crashed(runtime::failure(
                        &self.routine,
                        &format!("crashed its worker ({status})"),
                    )));
                }
                None => return Ok(BatchOutcome::Stopped(runtime::time_limit(&self.routine))),
            };
            let error = || self.failure(&String::from_utf8_lossy(&payload));
            match kind {
                b'P' => batch.progress.advance(),
                b'R' | b'Q' => return self.rows(&payload, kind == b'Q'),
                b'T' => return Ok(BatchOutcome::Thrown(error())),
                b'S' => return Ok(BatchOutcome::Stopped(error())),
                _ => return Ok(BatchOutcome::Rejected(error())),
            }
        }
    }
}
