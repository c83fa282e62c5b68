#!/usr/bin/env python3
"""Simulates many seeds, minimizes each failure, and writes an HTML summary. `make lab-night` calls this script.

    python3 xtask/night.py KEYRUM FIRST COUNT [SCENARIO]

Without a scenario, each seed draws its own. The search fails if a seed fails, or if no seed reaches one of the code
probes, operations and faults that could have occurred.

The results are in target/lab-night. After an interruption, the next run resumes from these results, unless the binary
or the scenario has changed.
"""

import hashlib
import html
import json
import pathlib
import shlex
import subprocess
import sys
import time
from collections import Counter

ROOT = pathlib.Path(__file__).resolve().parent.parent
FOLDER = ROOT / "target" / "lab-night"

PAGE = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Results of the overnight simulation</title>
<style>
%(colours)s
body { margin: 0 auto; padding: 2.5rem 1.25rem; max-width: 70rem; background: var(--paper); color: var(--ink);
  font: 1rem/1.5 var(--sans); overflow-wrap: anywhere; }
table { width: 100%%; border-collapse: collapse; font-size: .9375rem; font-variant-numeric: tabular-nums; }
td, th { padding: .4rem .8rem .4rem 0; border-bottom: 1px solid var(--line); text-align: start; vertical-align: top; }
thead th { color: var(--soft); font-weight: 400; }
.number { text-align: end; }
code { font: .8125rem/1.5 var(--mono); }
a { color: inherit; }
.bad { color: var(--bad); }
.good { color: var(--good); }
</style>
<h1>Results of the overnight simulation</h1>
<p class="%(mood)s"><b>%(sum)s</b></p>
<p>%(about)s</p>
%(failed)s
<h2>Faults and their effects</h2>
<table>
<thead><tr><th>Fault<th class="number">Injected<th class="number">Had an effect<th class="number">Total effects</thead>
%(faults)s
</table>
</html>
"""


def lines(name):
    """Returns the recorded verdicts by seed. A truncated line is ignored, so its seed runs again."""
    file = FOLDER / name
    found = {}
    for line in file.read_text().splitlines() if file.exists() else []:
        try:
            verdict = json.loads(line)
            found[verdict["seed"]] = verdict
        except ValueError:
            pass
    return found


def note(name, verdict):
    with (FOLDER / name).open("a") as file:
        file.write(json.dumps(verdict) + "\n")


def stretches(seeds):
    """Returns the first seed and the length of each range of consecutive seeds."""
    found = []
    for seed in seeds:
        if found and sum(found[-1]) == seed:
            found[-1][1] += 1
        else:
            found.append([seed, 1])
    return found


def sweep(sim, wanted, done):
    """Runs the seeds that have no verdict yet, and records each verdict immediately."""
    for first, count in stretches([seed for seed in wanted if seed not in done]):
        command = [*sim, "--json", "--seed", str(first), "--seeds", str(count)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as running:
            for line in running.stdout:
                verdict = json.loads(line)
                if "seed" not in verdict:
                    (FOLDER / "summary.json").write_text(line)
                    continue
                note("verdicts.jsonl", verdict)
                done[verdict["seed"]] = verdict
                if verdict["findings"]:
                    print(f"seed {verdict['seed']}: {told(verdict)}", flush=True)


def shorten(sim, verdict):
    """Finds a small set of faults that reproduces a failure, and writes the report of that run."""
    seed = ["--seed", str(verdict["seed"])]
    ran = subprocess.run([*sim, *seed, "--shorten", "--json"], capture_output=True, text=True)
    shorter = json.loads(ran.stdout)
    options = [*seed, *faults(shorter), "--output", str(FOLDER / f"seed-{verdict['seed']}.html")]
    subprocess.run([*sim, *options], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    note("shortened.jsonl", shorter)
    return shorter


def has_failed(verdict):
    return bool(verdict["findings"]) and verdict.get("status") != "inconclusive"


def faults(verdict):
    numbers = verdict["faults"]
    return [] if numbers is None else ["--faults", ",".join(map(str, numbers)) or "none"]


def source(scenario: str) -> list[str]:
    """Returns the arguments that select the scenario, or none if each seed draws its own."""
    return [scenario] if scenario else []


def told(verdict):
    first = verdict["findings"][0]
    return f"{first['check']}: {first['what']}"


def never_reached(done: dict) -> list[str]:
    """Returns what the last batch of seeds could have reached, and no seed of any batch did."""
    file = FOLDER / "summary.json"
    missed = json.loads(file.read_text())["never_reached"] if file.exists() else {}
    counts = {"probes": "probes", "operations": "operations", "faults": "took_effect"}
    return [
        name
        for kind, names in missed.items()
        for name in names
        if not any(verdict["figures"].get(counts[kind], {}).get(name) for verdict in done.values())
    ]


def write(scenario, wanted, done, shortened, seconds):
    counts = [Counter() for _ in range(3)]
    for verdict in done.values():
        for counter, name in zip(counts, ("faults", "took_effect", "effects")):
            counter.update(verdict["figures"][name])
    failed = [verdict for verdict in done.values() if has_failed(verdict)]
    passed = sum(not verdict["findings"] for verdict in done.values())
    rows = []
    for verdict in sorted(failed, key=lambda verdict: verdict["seed"]):
        seed, known = verdict["seed"], shortened.get(verdict["seed"])
        shown = known if known and known["findings"] else verdict
        plan = [shown["plan"][number] for number in shown["faults"] or []] if known else ["not minimized yet"]
        command = shlex.join(["keyrum", "lab", "sim", *source(scenario), "--seed", str(seed), *faults(shown)])
        page = f"seed-{seed}.html"
        link = f'<a href="{page}">{seed}</a>' if (FOLDER / page).exists() else str(seed)
        rows.append(
            f"<tr><td>{link}<td>{html.escape(told(shown))}<td>{'<br>'.join(map(html.escape, plan))}"
            f"<td><code>{html.escape(command)}</code>"
        )
    table = "<h2>Failed seeds</h2><table><thead><tr><th>Seed<th>Violation<th>Required faults<th>Command to reproduce"
    minutes = sum(verdict["simulated_ms"] for verdict in done.values()) / 60_000
    speed = f"; the latest run took {seconds / 60:.1f} minutes" if seconds else ""
    summary = f"{len(done):,} seeds: {passed:,} passed, {len(failed):,} failed"
    if inconclusive := len(done) - passed - len(failed):
        summary += f", {inconclusive:,} inconclusive"
    if len(done) < len(wanted):
        summary += f", {len(wanted) - len(done):,} have not run or produced no verdict"
    elif unreached := never_reached(done):
        summary += f"; never reached: {', '.join(unreached)}"
    has_passed = not failed and len(done) == len(wanted) and not never_reached(done)
    (FOLDER / "index.html").write_text(
        PAGE
        % {
            "colours": (ROOT / "crates/control/src/colours.css").read_text(),
            "mood": "good" if has_passed else "bad",
            "sum": summary,
            "about": f"Seeds {wanted[0]} to {wanted[-1]} of <code>{html.escape(scenario or 'the swarm')}</code>, "
            f"{minutes:,.0f} simulated minutes{speed}.",
            "failed": f"{table}</thead>{''.join(rows)}</table>" if rows else "",
            "faults": "\n".join(
                f"<tr><td>{html.escape(kind)}" + "".join(f'<td class="number">{count[kind]:,}' for count in counts)
                for kind in sorted(counts[0])
            ),
        }
    )
    print(f"{summary}\n{FOLDER / 'index.html'}")
    return has_passed


def main():
    program, first, count, scenario = [*sys.argv[1:], ""][:4]
    wanted = range(int(first), int(first) + int(count))
    FOLDER.mkdir(parents=True, exist_ok=True)
    inputs = [pathlib.Path(file).read_bytes() for file in (program, scenario) if file]
    about = hashlib.sha256(b"".join(inputs)).hexdigest()
    known = FOLDER / "about"
    if not known.exists() or known.read_text() != about:
        for former in FOLDER.iterdir():
            former.unlink()
        known.write_text(about)
    inside = {seed: verdict for seed, verdict in lines("verdicts.jsonl").items() if seed in wanted}
    shortened = lines("shortened.jsonl")
    if inside:
        print(f"skipping {len(inside)} seeds that already have a verdict", flush=True)
    sim, began = [program, "lab", "sim", *source(scenario)], time.monotonic()
    try:
        sweep(sim, wanted, inside)
        for seed, verdict in sorted(inside.items()):
            if has_failed(verdict) and seed not in shortened:
                shortened[seed] = shorten(sim, verdict)
    except KeyboardInterrupt:
        print("interrupted; run the same command again to resume")
    passed = write(scenario, wanted, inside, shortened, time.monotonic() - began)
    sys.exit(0 if passed else 1)


if __name__ == "__main__":
    main()
