"""Prints figures."""

import statistics


def head(*titles, texts=1):
    """Begins a table, of which so many first columns have texts."""
    print()
    row(*titles)
    print("|" + "---|" * texts + "---:|" * (len(titles) - texts))


def row(*cells):
    print("| " + " | ".join(str(cell) for cell in cells) + " |", flush=True)


def quotient(one: float, other: float) -> float:
    """Divides two figures as `number` prints them, so that a reader gets the same result."""
    return float(f"{one:.3g}") / float(f"{other:.3g}")


def number(value):
    """Formats three significant digits."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if rounded >= 100 else f"{rounded:g}"


def ratio(ours, theirs, digits=2):
    """Formats the ratio of the medians, with the lowest and the highest ratio of a round."""
    ratios = [one / other for one, other in zip(ours, theirs)]
    return f"{quotient(statistics.median(ours), statistics.median(theirs)):.{digits}f} ({min(ratios):.{digits}f}–{max(ratios):.{digits}f})"


def in_turns(rounds, measures):
    """Takes each of some named measures in each round, and another one first each time. Returns the results of each."""
    results = {name: [] for name in measures}
    names = list(measures)
    for turn in range(rounds):
        first = turn % len(names)
        for name in names[first:] + names[:first]:
            results[name].append(measures[name]())
    return results


def median(results, field):
    return statistics.median(getattr(result, field) for result in results)
