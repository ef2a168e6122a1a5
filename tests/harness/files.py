"""Files of the checkout, and the public test files beside it."""

import re

from environments import ROOT

SHARED = ROOT.with_name("shared")


def sql_blocks(page):
    return re.findall(r"```sql\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
