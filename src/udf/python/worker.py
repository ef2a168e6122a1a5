"""Runs one user-defined function for an Eddyline server, over standard input and output.

It receives the definition (D), the result type (T), and then batches: A ends at the
first failing row, I goes on. It answers L when loaded, or A without pyarrow. To a batch
it answers with progress (P) and then one of: R results, Q results whose last row
exceeded a limit, T some row failed, S some row exceeded a limit, X a wrong answer.
"""

from __future__ import annotations

import array
import collections
import contextlib
import datetime
import decimal
import inspect
import itertools
import json
import linecache
import math
import numbers
import operator
import os
import pickle
import re
import resource
import signal
import struct
import sys
import textwrap
import threading
import time
import traceback
import types
import uuid
from collections.abc import Callable, Iterable, Mapping, Sized
from typing import Any

HEADER = struct.Struct("<cI")
MODULE = "eddyline_function"
# Separates an error's message from its traceback.
SEPARATOR = "\x1f"
WATCH_SECONDS = 0.1
GROUP_PART_ROWS = 4096
DECIMAL_MARK = f"{uuid.uuid4()}:"

# What a function prints goes to the server's log.
requests, responses = os.fdopen(os.dup(0), "rb"), os.fdopen(os.dup(1), "wb")
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
os.dup2(2, 1)
sys.stdout = sys.stderr
# With -c, modules in the server's working directory would come first.
sys.path[:] = [entry for entry in sys.path if entry]
sending = threading.Lock()


def send(kind: bytes, payload: Any = b"") -> None:
    with sending:
        responses.write(HEADER.pack(kind, len(payload)))
        responses.write(payload)
        responses.flush()


def receive() -> tuple[bytes, bytes]:
    header = requests.read(HEADER.size)
    if len(header) < HEADER.size:
        os._exit(0)
    kind, length = HEADER.unpack(header)
    return kind, requests.read(length)


try:
    import pyarrow as pa
except ImportError:
    send(b"A")
    os._exit(1)

TYPE_CODES = {
    pa.int16(): "h",
    pa.int32(): "i",
    pa.int64(): "q",
    pa.float32(): "f",
    pa.float64(): "d",
}
Converter = Callable[[Any], Any]


class CallTimeout(BaseException):
    """Not an Exception, so that a function's own handlers let it pass."""


class WrongResult(Exception):
    pass


def describe(error: BaseException) -> str:
    if isinstance(error, (CallTimeout, MemoryError)):
        return "timeout" if isinstance(error, CallTimeout) else "memory"
    if isinstance(error, WrongResult):
        return str(error)
    frames = [
        frame
        for frame in traceback.extract_tb(error.__traceback__)
        if frame.filename != "<string>"
    ]
    trace = (
        "".join(
            [
                "Traceback (most recent call last):\n",
                *traceback.format_list(frames[-20:]),
            ]
        )
        if frames
        else ""
    )
    text = (
        f"failed: {type(error).__name__}: {error}".replace(SEPARATOR, " ")[:4000]
        + SEPARATOR
        + trace
    )
    return text.encode(errors="replace").decode()


def extension(field: pa.Field) -> bytes | None:
    name: bytes | None = (field.metadata or {}).get(b"ARROW:extension:name")
    return name


def nullable(convert: Converter) -> Converter:
    return lambda value: None if value is None else convert(value)


def decoder(field: pa.Field) -> Converter | None:
    """Converts a value that travels as text. None if there is nothing to convert."""
    if extension(field):
        return nullable(
            json.loads if extension(field) == b"arrowudf.json" else decimal.Decimal
        )
    if pa.types.is_list(field.type) and (element := decoder(field.type.value_field)):
        return nullable(lambda values: list(map(element, values)))
    if pa.types.is_struct(field.type):
        fields = {one.name: convert for one in field.type if (convert := decoder(one))}
        if fields:
            return nullable(
                lambda row: {
                    **row,
                    **{name: convert(row[name]) for name, convert in fields.items()},
                }
            )
    return None


def to_list(column: pa.Array, field: pa.Field) -> list[Any]:
    code: Any = TYPE_CODES.get(column.type)
    if code and not column.null_count:
        width = column.type.bit_width // 8
        data = memoryview(column.buffers()[1]).cast("B")[
            column.offset * width : (column.offset + len(column)) * width
        ]
        return list(data.cast(code))
    convert = decoder(field)
    return (
        list(map(convert, column.to_pylist())) if convert else list(column.to_pylist())
    )


def to_list_or_errors(column: pa.Array, field: pa.Field) -> list[Any]:
    """A value that Python cannot hold, such as an infinite date, is an exception."""
    try:
        return to_list(column, field)
    except Exception as error:
        if len(column) == 1:
            return [error]
        return [
            to_list_or_errors(column.slice(at, 1), field)[0]
            for at in range(len(column))
        ]


def to_interval(value: Any) -> Any:
    """Days and time get the same sign, which a negative timedelta does not give them."""
    if not isinstance(value, datetime.timedelta):
        return value
    sign, length = -1 if value.days < 0 else 1, abs(value)
    return pa.MonthDayNano(
        [
            0,
            sign * length.days,
            sign * (length.seconds * 10**6 + length.microseconds) * 1000,
        ]
    )


def to_real(value: Any) -> float:
    number = float(value)
    if math.isinf(array.array("f", [number])[0]) and not math.isinf(number):
        raise WrongResult(f"returned {number}, which is out of range for real")
    return number


def plain(value: Any) -> Any:
    """NumPy's and Arrow's scalars as Python's."""
    if isinstance(value, pa.Scalar):
        return value.as_py()
    return value.tolist() if hasattr(value, "tolist") else value


def json_default(value: Any) -> Any:
    if isinstance(value, (datetime.date, datetime.time)):
        return value.isoformat()
    if isinstance(value, decimal.Decimal) and value.is_finite():
        return f"{DECIMAL_MARK}{value}"
    if isinstance(value, decimal.Decimal):
        return float(value)
    if plain(value) is value:
        raise TypeError(f"{type(value).__name__} is not JSON")
    return plain(value)


def to_json(value: Any) -> str:
    """The module `json` has no exact numbers, so a Decimal passes it as a marked string."""
    text = json.dumps(value, allow_nan=False, default=json_default)
    if DECIMAL_MARK not in text:
        return text
    return re.sub(f'"{DECIMAL_MARK}([^"]*)"', r"\1", text)


def encoder(field: pa.Field) -> Converter:
    """Checks a result. Arrow alone would truncate a float, or take a string for a list."""
    of = field.type

    def only(
        kinds: Any, expected: str, convert: Converter = lambda value: value
    ) -> Converter:
        def checked(value: Any) -> Any:
            value = value if isinstance(value, kinds) else plain(value)
            if value is not None and not isinstance(value, kinds):
                raise WrongResult(
                    f"returned {type(value).__name__} where {expected} is expected"
                )
            return None if value is None else convert(value)

        return checked

    if extension(field) == b"arrowudf.json":
        return nullable(to_json)
    if extension(field):
        return only((decimal.Decimal, int, float), "a number", str)
    if pa.types.is_list(of):
        element = encoder(of.value_field)
        return only((list, tuple), "a list", lambda values: list(map(element, values)))
    if pa.types.is_struct(of):
        fields = {one.name: encoder(one) for one in of}

        def row(values: Any) -> dict[str, Any]:
            # A named tuple with other names, such as a database's row, goes by position.
            if fields.keys() == set(getattr(values, "_fields", ())):
                values = values._asdict()
            if isinstance(values, Mapping):
                if unknown := [name for name in values if name not in fields]:
                    raise WrongResult(f"returned the unknown field {unknown[0]!r}")
                values = [values.get(name) for name in fields]
            if len(values) != len(fields):
                raise WrongResult(
                    f"returned {len(values)} fields where {len(fields)} are expected"
                )
            return {name: fields[name](values[at]) for at, name in enumerate(fields)}

        checked = only((Mapping, tuple, list), "a dict or tuple", row)

        def is_object(value: Any) -> bool:
            return not isinstance(value, (Mapping, tuple, list)) and all(
                hasattr(value, name) for name in fields
            )

        return lambda value: checked(
            [getattr(value, name) for name in fields] if is_object(value) else value
        )
    if pa.types.is_integer(of):
        return only(int, "an int", operator.index)
    if pa.types.is_floating(of):
        return only(
            (numbers.Real, decimal.Decimal),
            "a float",
            to_real if of == pa.float32() else float,
        )
    if pa.types.is_string(of):
        return only((str, uuid.UUID), "a str", str)
    if pa.types.is_binary(of):
        return only((bytes, bytearray, memoryview), "bytes", bytes)
    if pa.types.is_boolean(of):
        return only(bool, "a bool")
    if pa.types.is_timestamp(of):
        return only(datetime.datetime, "a datetime")
    if pa.types.is_date(of):
        return only(datetime.date, "a date")
    return (
        only(datetime.time, "a time")
        if pa.types.is_time(of)
        else only((datetime.timedelta, tuple), "a timedelta", to_interval)
    )


class Worker:
    def __init__(self, definition: dict[str, Any], result: pa.Field) -> None:
        self.definition = definition
        self.result = result
        self.encode = encoder(result)
        self.encode_row: Converter | None = None
        # The results of the running batch, and other signs of progress.
        self.values: list[Any] = []
        self.steps = 0
        self.is_calling = False
        self.is_busy = False
        self.module = types.ModuleType(MODULE)
        self.module.__dict__["Decimal"] = decimal.Decimal
        self.function: Callable[..., Any] = self.load()
        # A function may change what it has returned, so such results are copied at once.
        if definition["kind"] != "batch" and (
            result.type.num_fields
            or extension(result)
            or pa.types.is_binary(result.type)
        ):
            function, encode, self.encode = (
                self.function,
                self.encode,
                lambda value: value,
            )
            if definition["kind"] != "table":
                self.function = lambda *arguments: encode(function(*arguments))

    def load(self) -> Callable[..., Any]:
        name, kind, count = (
            self.definition["name"],
            self.definition["kind"],
            self.definition["arguments"],
        )
        source, file = textwrap.dedent(self.definition["source"]), f"<function {name}>"
        linecache.cache[file] = (
            len(source),
            None,
            source.splitlines(keepends=True),
            file,
        )
        # The state of an aggregate is pickled with the names of its classes.
        sys.modules[MODULE] = self.module
        exec(compile(source, file, "exec", dont_inherit=True), self.module.__dict__)
        if kind in ("aggregate", "fold"):
            self.defined("create_state", 0)
            self.defined("accumulate", count + 1)
            return self.aggregate if kind == "aggregate" else self.fold
        function = self.defined(name, count)
        return (
            (lambda *arguments: self.table(function(*arguments)))
            if kind == "table"
            else function
        )

    def defined(self, name: str, count: int) -> Callable[..., Any]:
        function: Callable[..., Any] | None = getattr(self.module, name, None)
        if not callable(function):
            raise WrongResult(f"must have a body with def {name}(...)")
        try:
            with contextlib.suppress(ValueError):
                inspect.signature(function).bind(*range(count))
        except TypeError:
            raise WrongResult(
                f"must have a def {name}(...) that takes {count} arguments"
            ) from None
        return function

    def table(self, rows: Iterable[Any] | None) -> list[Any]:
        if isinstance(rows, (str, bytes, Mapping)) or not isinstance(
            rows, (Iterable, type(None))
        ):
            raise WrongResult(
                f"returned {type(rows).__name__} where it must yield rows"
            )
        field, column = self.result.type.value_field, self.definition["column"]

        def only_value(row: Any) -> Any:
            if isinstance(row, Mapping) and column in row:
                return row[column]
            return (
                row[0]
                if isinstance(row, tuple)
                and len(row) == 1
                and not field.type.num_fields
                else row
            )

        if self.encode_row is None:
            self.encode_row = encoder(field)
        return [
            self.encode_row(only_value(row) if column else row)
            for row in (() if rows is None else rows)
        ]

    def finish(self, state: Any) -> Any:
        return self.module.finish(state) if hasattr(self.module, "finish") else state

    def aggregate(self, group: pa.ListScalar) -> Any:
        state = self.module.create_state()
        for start in range(0, len(group) if group.is_valid else 0, GROUP_PART_ROWS):
            rows = group.values.slice(start, GROUP_PART_ROWS)
            for *arguments, _ in zip(
                *map(to_list, rows.flatten(), rows.type), strict=True
            ):
                state = self.module.accumulate(state, *arguments)
                self.steps += 1
        return self.finish(state)

    def fold(
        self, before: pa.BinaryScalar, group: pa.ListScalar, is_careful: bool = False
    ) -> tuple[bytes, Any, str | None]:
        """Applies weighted rows to a state. The result is NULL while the group has a
        row on which accumulate() failed.

        A call that throws may have changed the state, so the rows are then applied
        again, with a copy before each.
        """
        state, failed = (
            pickle.loads(before.as_py())
            if before.is_valid
            else (self.module.create_state(), collections.Counter[str]())
        )
        value, problem = None, None
        for *arguments, weight in zip(
            *map(to_list_or_errors, group.values.flatten(), group.values.type),
            strict=True,
        ):
            key = repr(arguments) if is_careful or failed else ""
            # A row that is NULL has no weight.
            for _ in range(abs(weight or 0)):
                self.steps += 1
                if weight < 0 and failed[key]:
                    failed -= collections.Counter([key])
                elif weight < 0:
                    state = self.module.retract(state, *arguments)
                else:
                    copy = pickle.dumps(state) if is_careful else b""
                    try:
                        for argument in arguments:
                            if isinstance(argument, Exception):
                                raise argument
                        state = self.module.accumulate(state, *arguments)
                    except Exception as error:
                        if not is_careful:
                            return self.fold(before, group, is_careful=True)
                        state, problem = pickle.loads(copy), describe(error)
                        failed[key] += 1
        stored = pickle.dumps((state, failed), protocol=4)
        try:
            if not failed:
                value = self.finish(state)
                pa.array(
                    [encoder(self.result.type.field(1))(value)],
                    self.result.type.field(1).type,
                )
        except Exception as error:
            value, problem = None, describe(error)
        return stored, value, problem and problem.replace(SEPARATOR, "\n")

    def watch(self) -> None:
        """Reports progress, interrupts a call that makes none, and ends the process
        with its server.
        """
        server, seen, since = os.getppid(), (0, 0), time.monotonic()
        while os.getppid() == server:
            time.sleep(WATCH_SECONDS)
            now = (self.steps, len(self.values))
            if now != seen or not self.is_calling:
                seen, since = now, time.monotonic()
                if self.is_busy:
                    send(b"P")
            elif time.monotonic() - since >= self.definition["timeout"]:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGALRM)
        os._exit(1)

    def interrupt(self, *_: object) -> None:
        if self.is_calling:
            self.is_calling = False
            raise CallTimeout

    def by_row(
        self, batch: pa.RecordBatch, errors: dict[int, str], is_isolated: bool
    ) -> bytes:
        columns = (
            batch.columns
            if self.definition["kind"] in ("aggregate", "fold")
            else list(map(to_list, batch.columns, batch.schema))
        )
        calls = (
            map(self.function, *columns)
            if columns
            else itertools.starmap(self.function, itertools.repeat((), batch.num_rows))
        )
        while len(self.values) < batch.num_rows and (is_isolated or not errors):
            try:
                self.is_calling = True
                self.values.extend(calls)
                self.is_calling = False
                if len(self.values) < batch.num_rows:
                    raise WrongResult("failed: StopIteration")
            except BaseException as error:
                self.is_calling = False
                errors[len(self.values)] = describe(error)
                self.values.append(None)
                if isinstance(error, (CallTimeout, MemoryError)):
                    return b"Q"
        return b"R"

    def to_array(self, values: list[Any], errors: dict[int, str]) -> pa.Array:
        of = self.result.type
        with contextlib.suppress(KeyError, TypeError, OverflowError):
            if of != pa.float32():
                return pa.Array.from_buffers(
                    of,
                    len(values),
                    [None, pa.py_buffer(array.array(TYPE_CODES[of], values))],
                )
        with contextlib.suppress(Exception):
            return pa.array(list(map(self.encode, values)), of)
        parts = []
        for row, value in enumerate(values):
            try:
                parts.append(pa.array([self.encode(value)], of))
            except Exception as error:
                errors[row] = describe(
                    error
                    if isinstance(error, WrongResult)
                    else WrongResult(f"returned an invalid value: {error}")
                )
                parts.append(pa.nulls(1, of))
        return pa.concat_arrays(parts)

    def by_column(self, batch: pa.RecordBatch, errors: dict[int, str]) -> pa.Array:
        self.is_calling = True
        values = self.function(*batch.columns)
        self.is_calling = False
        if isinstance(values, (str, bytes, Mapping)) or not isinstance(values, Sized):
            raise WrongResult(
                f"returned {type(values).__name__} where a column is expected"
            )
        if len(values) != batch.num_rows:
            raise WrongResult(
                f"returned {len(values)} values for {batch.num_rows} rows"
            )
        column: Any = values
        if getattr(column, "ndim", 0) == 1 and column.dtype.kind in "iufb":
            column = pa.array(column)
        if isinstance(column, pa.ChunkedArray):
            column = column.combine_chunks()
        if isinstance(column, pa.Array):
            of = self.result.type
            if column.type == of:
                return column
            if column.type in TYPE_CODES and of in TYPE_CODES and of != pa.float32():
                with contextlib.suppress(pa.ArrowInvalid):
                    return column.cast(of)
            column = column.to_pylist()
        return self.to_array(list(plain(column)), errors)

    def answer(self, request: bytes, is_isolated: bool) -> tuple[bytes, Any]:
        errors: dict[int, str] = {}
        try:
            batch = pa.ipc.open_stream(request).read_next_batch()
            if self.definition["kind"] == "batch":
                kind, column = b"R", self.by_column(batch, errors)
            else:
                kind = self.by_row(batch, errors, is_isolated)
                column = self.to_array(self.values, errors)
        except BaseException as error:
            self.is_calling = False
            kind = (
                b"S"
                if isinstance(error, (CallTimeout, MemoryError))
                else b"X"
                if isinstance(error, WrongResult)
                else b"T"
            )
            return kind, describe(error).encode()
        columns = {"value": column}
        if errors:
            columns["error"] = pa.array(
                [errors.get(row) for row in range(len(column))], pa.string()
            )
        results, stream = (
            pa.RecordBatch.from_arrays(list(columns.values()), list(columns)),
            pa.BufferOutputStream(),
        )
        with pa.ipc.new_stream(stream, results.schema) as writer:
            writer.write_batch(results)
        return kind, stream.getvalue()

    def serve(self) -> None:
        signal.signal(signal.SIGALRM, self.interrupt)
        threading.Thread(target=self.watch, daemon=True).start()
        send(b"L")
        while True:
            kind, request = receive()
            self.steps += 1
            self.is_busy = True
            answer = self.answer(request, kind == b"I")
            self.is_busy = False
            self.values = []
            send(*answer)


def main() -> None:
    # The server ends its workers itself.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    os.nice(5)
    definition = json.loads(receive()[1])
    result = pa.ipc.open_stream(receive()[1]).schema.field(0)
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        resource.setrlimit(
            resource.RLIMIT_DATA, (definition["memory"], definition["memory"])
        )
    # Ends top-level code that loops, should the server be gone by then.
    signal.alarm(int(definition["timeout"]) + 60)
    try:
        worker = Worker(definition, result)
        if definition["kind"] == "fold":
            # The first conversion imports pandas, which must not count as part of a call.
            pa.array([0])
    except BaseException as error:
        send(b"X", describe(error).encode())
        os._exit(1)
    signal.alarm(0)
    worker.serve()


main()
