"""The end-to-end test that CONTRIBUTING.md shows."""

from support.paths import ROOT


def test_example_of_the_page_passes(cluster):
    page = (ROOT / ".github/CONTRIBUTING.md").read_text()
    names = {}
    exec(page.split("<!-- ci: end-to-end -->\n```python\n")[1].split("```")[0], names)  # noqa: S102
    names["test_clients_leave_a_stopped_server"](cluster)
