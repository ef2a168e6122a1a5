"""Excel workbooks, by upload and from a folder."""

import datetime
import io
import zipfile

import openpyxl
import pytest
import xlwt

from loading.test_later_files import rejects, save, upload, watch

pytestmark = pytest.mark.cluster_full

HEADER = ["Order ID", "Day", "At", "Total", "Zip", "Paid", "Note"]
DAY = datetime.date(2024, 2, 1)
AT = datetime.datetime.combine(DAY, datetime.time(18, 30))
CELLS = [
    [1, DAY, AT, 0.1 + 0.2, "01067", True, 'a "b",\nc'],
    [2, None, None, 1234567.5, "80331", False, None],
]
ROWS = [
    ("1", "2024-02-01", "2024-02-01 18:30:00", "0.3", "01067", "t", 'a "b",\nc'),
    ("2", None, None, "1234567.5", "80331", "f", None),
]


def saved(book):
    content = io.BytesIO()
    book.save(content)
    return content.getvalue()


def xlsx(**sheets):
    book = openpyxl.Workbook()
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
    return saved(book)


def xls(rows):
    book = xlwt.Workbook()
    sheet = book.add_sheet("orders")
    for number, row in enumerate(rows):
        for column, value in enumerate(row):
            shown = (
                "yyyy-mm-dd hh:mm" if isinstance(value, datetime.date) else "General"
            )
            sheet.write(number, column, value, xlwt.easyxf(num_format_str=shown))
    return saved(book)


def test_a_workbook_gives_the_values_of_its_cells(server, folder):
    books = {
        "plain": xlsx(orders=[HEADER, *CELLS]),
        "titled": xlsx(
            orders=[["All orders"], [], *([None, *r] for r in [HEADER, *CELLS])]
        ),
        "old": xls([HEADER, *CELLS]),
    }
    for name, content in books.items():
        assert upload(server, content, name).get("count") == 2, name
        assert server.rows(f"TABLE {name} ORDER BY 1") == ROWS, name
    save(folder, "1.xlsx", books["plain"])
    watch(server, folder)
    server.expect("TABLE t ORDER BY 1", ROWS)
    server.restart()
    save(folder, "2.xlsx", xlsx(orders=[HEADER, [3], [4.5]]))
    rejects(server, 1)
    server.run("ALTER TABLE t ALTER order_id TYPE numeric", "REPLAY ERRORS OF t")
    assert server.rows("SELECT sum(order_id) FROM t") == [("10.5",)]


def test_one_of_several_sheets_must_be_named(server):
    content = xlsx(north=[["n"], [1]], south=[["n"], [2]])
    assert '"north", "south"' in upload(server, content)["error"]["hint"]
    assert (
        'no sheet "east"' in upload(server, content, sheet="east")["error"]["message"]
    )
    upload(server, content, sheet="south")
    assert server.rows("TABLE t") == [("2",)]


def test_what_is_no_whole_workbook_is_refused(server):
    archive = io.BytesIO()
    with zipfile.ZipFile(archive, "w") as packed:
        packed.writestr("a.csv", "n\n1\n")
    for content in [archive.getvalue(), xlsx(a=[["n"], [1]])[:-100]]:
        assert "Excel workbook" in upload(server, content)["error"]["message"]


def test_a_formula_needs_its_saved_result(server):
    refused = upload(server, xlsx(orders=[["a", "b"], [1, "=1+1"]]))
    assert "row 2, column 2 has no saved result" in refused["error"]["message"]


@pytest.mark.parametrize(
    "zip_format", ["00000", "[$-409]00000;@", r"[>999999]00000\-0000;[Red]00000_)"]
)
def test_a_number_format_keeps_leading_zeros(server, zip_format):
    book = openpyxl.Workbook()
    book.active.append(["zip", "ssn", "n"])
    for values in [(2134, 12345678, 1), (None, None, 2), (123456, 1, 3)]:
        book.active.append(values)
        formats = [zip_format, r'000"-"00\-0000', "0"]
        for cell, shown in zip(book.active[book.active.max_row], formats, strict=True):
            cell.number_format = shown
    upload(server, saved(book), "codes")
    assert server.rows("SELECT zip, ssn, n + 1 FROM codes ORDER BY n") == [
        ("02134", "012-34-5678", "2"),
        (None, None, "3"),
        ("123456", "000-00-0001", "4"),
    ]
