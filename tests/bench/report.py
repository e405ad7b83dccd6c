"""The table and the plots of the medians."""

import math
import statistics

COLOURS = {"etcd": "#0b6fb8", "Pilothouse": "#d1495b"}
# Of the plots, and of the area within their axes.
WIDTH, HEIGHT = 800, 470
LEFT, RIGHT, TOP, BOTTOM = 76, 770, 124, 406
# Width of a column of the legend, which has two.
LEGEND = 200


def medians(results):
    """The median of all runs by measurement and system. Measurements of the same thing follow each other.

    Incidents are added up instead, because a median would hide rare ones.
    """
    combine = {one["what"]: sum if one.get("is_total") else statistics.median for one in results}
    values = {}
    for one in results:
        row = (one["what"], one["count"], one["of"], one["unit"])
        values.setdefault(row, {}).setdefault(one["system"], []).append(one["value"])
    order = list(dict.fromkeys(what for what, *_ in values))
    rows = sorted(values, key=lambda row: order.index(row[0]))
    return {row: {system: combine[row[0]](all) for system, all in values[row].items()} for row in rows}


def table(results):
    """A ratio is bold if Pilothouse is better than etcd. Numbers without a unit have no ratio."""
    lines = ["| | etcd | Pilothouse | ratio | floor | ratio to floor |", "|---|---:|---:|---:|---:|---:|"]
    for (what, count, of, unit), systems in medians(results).items():
        ours, etcd, floor = (systems.get(name) for name in ("Pilothouse", "etcd", "floor"))
        to_etcd, to_floor = (f"{ours / one:.2f}" if unit and one and ours is not None else "" for one in (etcd, floor))
        if to_etcd and (float(to_etcd) > 1 if unit == "/s" else float(to_etcd) < 1):
            to_etcd = f"**{to_etcd}**"
        cells = [label(what, count, of), number(etcd, unit), number(ours, unit), to_etcd, number(floor, unit), to_floor]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def line(result):
    """A result for the log."""
    return f"{label(result['what'], result['count'], result['of'])}: {number(result['value'], result['unit'])}"


def label(what, count, of):
    if of is None:
        return what
    return f"{what}, {count:,} {of if count > 1 else of.removesuffix('s')}"


def number(value, unit):
    if value is None:
        return ""
    digits = f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
    return digits + unit if unit in ("/s", "%", "") else f"{digits} {unit}"


def plot(results, prefix, title, y_title, x_title):
    """An SVG with a logarithmic x axis. The legend names each measurement without the prefix; the first is solid."""
    lines = {}
    for (what, count, *_), systems in medians(results).items():
        for system in [system for system in COLOURS if system in systems]:
            lines.setdefault((what.removeprefix(prefix), system), []).append((count, systems[system]))
    counts = sorted({count for points in lines.values() for count, _ in points})
    step, top = scale(max(value for points in lines.values() for _, value in points))

    def x(count):
        share = math.log(count / counts[0]) / math.log(counts[-1] / counts[0]) if len(counts) > 1 else 0.5
        return LEFT + (RIGHT - LEFT) * share

    def y(value):
        return BOTTOM - (BOTTOM - TOP) * value / top

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" width="{WIDTH}" height="{HEIGHT}"',
        ' font-family="system-ui, Helvetica, Arial, sans-serif" fill="#333">',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="#fff"/>',
        text(LEFT, 30, title, size=17),
        text(LEFT, TOP - 16, y_title),
        text((LEFT + RIGHT) / 2, HEIGHT - 14, x_title, "middle"),
    ]
    for value in range(0, top + 1, step):
        parts.append(f'<path d="M{LEFT} {y(value):.1f}H{RIGHT}" stroke="{"#ddd" if value else "#333"}"/>')
        parts.append(text(LEFT - 10, y(value) + 4, f"{value:,}", "end"))
    for count in counts:
        parts.append(f'<path d="M{x(count):.1f} {BOTTOM}v6" stroke="#333"/>')
        parts.append(text(x(count), BOTTOM + 22, f"{count:,}", "middle"))
    first, _ = next(iter(lines))
    for position, ((what, system), points) in enumerate(lines.items()):
        style = f'stroke="{COLOURS[system]}" stroke-width="2.5" fill="none"'
        style += "" if what == first else ' stroke-dasharray="7 5"'
        parts.append(f'<path d="M{" L".join(f"{x(c):.1f} {y(v):.1f}" for c, v in sorted(points))}" {style}/>')
        parts += [f'<circle cx="{x(c):.1f}" cy="{y(v):.1f}" r="4" fill="{COLOURS[system]}"/>' for c, v in points]
        at, below = LEFT + position % 2 * LEGEND, 54 + position // 2 * 20
        name = f"{system}, {what}" if what else system
        parts += [f'<path d="M{at} {below}h28" {style}/>', text(at + 35, below + 4, name)]
    return "\n".join([*parts, "</svg>\n"])


def scale(highest):
    """The distance of the ticks and the end of an axis, for about five ticks."""
    magnitude = 10 ** max(0, math.floor(math.log10(highest)) - 1)
    step = next(factor * magnitude for factor in (1, 2, 5, 10, 20) if factor * magnitude * 6 >= highest)
    return step, math.ceil(highest / step) * step


def text(x, y, words, anchor="start", size=13):
    return f'<text x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}" font-size="{size}">{words}</text>'
