"""Writes the table of interruptions in Docs/reference/FAILURES.md."""

from support.node_processes import ROOT

PAGE = ROOT / "Docs/reference/FAILURES.md"
BEGIN = "<!-- Begin generated table. Update it with `ROOST_REWRITE=1 .ci/run incidents`. -->"
END = "<!-- End generated table. -->"
# The heading of each column, by the first word in the names of its clients.
COLUMNS = {
    "swift": "Swift",
    "embedded": "Embedded",
    "kvctl": "`kvctl`",
    "python": "Python",
    "etcdctl": "`etcdctl`",
    "etcd3gw": "etcd3gw",
    "etcd3": "python-etcd3",
    "patroni": "Patroni",
    "redis": "redis-py",
}
MARKS = {"control": "†", "known": "‡"}


def merge(texts):
    """Returns the longest time, with a mark for each kind of excused failure."""
    times = [int(text) for text in texts if text not in MARKS]
    return str(max(times, default="")) + "".join(MARKS[text] for text in MARKS if text in texts)


def update_page(cells):
    """Replaces the table with the cells of a run that passed."""
    groups = {}
    for (client, incident), text in cells.items():
        columns = groups.setdefault(incident, {column: [] for column in COLUMNS})
        columns[client.partition("-")[0]].append(text)
    rows = [["Incident", *COLUMNS.values()], ["---"] + ["--:"] * len(COLUMNS)]
    for incident, columns in groups.items():
        title = incident.replace("-", " ").capitalize().replace("Dns", "DNS")
        rows.append([title, *map(merge, columns.values())])
    table = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    page = PAGE.read_text()
    PAGE.write_text(f"{page[: page.index(BEGIN)]}{BEGIN}\n\n{table}\n{page[page.index(END) :]}")
