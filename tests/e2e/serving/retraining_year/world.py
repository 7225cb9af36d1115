"""Writes a year of nightly scores and cancellations, or prints a model's true accuracy in one week of it.

A customer's features never change, so trees can remember who leaves. The causes of leaving drift over the year.
"""

import datetime
import pickle
import sys
from pathlib import Path

import numpy
import pandas

FEATURES = [f"x{index}" for index in range(6)]
WEEKS = 62
HORIZON_DAYS = 30
SCORED_DAYS = 45
NEW_CUSTOMERS_PER_DAY = 40


def risk(features: numpy.ndarray, day: int) -> numpy.ndarray:
    """Returns each customer's probability of leaving on that day."""
    angle = day / (7 * WEEKS)
    cause = numpy.cos(angle) * features[:, 0] + numpy.sin(angle) * features[:, 1]
    return 1 - (1 + numpy.exp(3 * cause - 2)) ** (-1 / HORIZON_DAYS)


def risk_within_horizon(features: numpy.ndarray, day: int) -> numpy.ndarray:
    return 1 - numpy.prod([1 - risk(features, day + ahead) for ahead in range(1, HORIZON_DAYS + 1)], axis=0)


def write_original(random: numpy.random.Generator, folder: Path) -> None:
    folder.mkdir(parents=True)
    features = random.normal(size=(2000, len(FEATURES)))
    labels = (random.random(len(features)) < risk_within_horizon(features, 0)).astype(int)
    table = pandas.DataFrame(features, columns=FEATURES).assign(label=labels, customer_id=[f"T{n}" for n in range(len(labels))])
    table.to_csv(folder / "customers.csv", index=False)


def write_year(folder: Path) -> None:
    random = numpy.random.default_rng(1)
    write_original(random, folder / "churn")
    write_original(random, folder / "churn-test")

    days = 7 * WEEKS + HORIZON_DAYS
    joined = numpy.repeat(numpy.arange(-SCORED_DAYS, days), NEW_CUSTOMERS_PER_DAY)
    features = random.normal(size=(len(joined), len(FEATURES))).round(3)
    left = numpy.full(len(joined), days + 1)
    for day in range(-SCORED_DAYS, days):
        left[(joined < day) & (day < left) & (random.random(len(joined)) < risk(features, day))] = day

    customers = pandas.DataFrame(features, columns=FEATURES).assign(customer_id=[f"C{n}" for n in range(len(joined))])
    start = datetime.date.today() - datetime.timedelta(days=days + 2)

    def night(day: int) -> pandas.DataFrame:
        scored = (joined <= day) & (day < joined + SCORED_DAYS) & (day < left)
        date = start + datetime.timedelta(days=day)
        return customers[scored].assign(time=f"{date}T02:00:00Z", prediction=0, risk=risk_within_horizon(features[scored], day))

    for week in range(WEEKS):
        rows = pandas.concat(night(day) for day in range(7 * week, 7 * week + 7))
        rows.to_csv(folder / f"truth-{week}.csv", index=False)
        rows.drop(columns="risk").to_csv(folder / f"scores-{week}.csv", index=False)

        is_known = (7 * week < left) & (left < 7 * week + 7 + HORIZON_DAYS) & customers.customer_id.isin(rows.customer_id)
        times = [f"{start + datetime.timedelta(days=int(day))}T01:00:00Z" for day in left[is_known]]
        customers[is_known][["customer_id"]].assign(label=1, time=times).to_csv(folder / f"left-{week}.csv", index=False)


def true_accuracy(truth: str, model: str) -> float:
    """Returns the expected accuracy on the week's customers, if their outcomes were drawn again."""
    rows = pandas.read_csv(truth)
    answers = pickle.loads(Path(model).read_bytes()).predict(rows[FEATURES])
    return float(numpy.where(answers == 1, rows.risk, 1 - rows.risk).mean())


if len(sys.argv) == 2:
    write_year(Path(sys.argv[1]))
else:
    print(*(true_accuracy(sys.argv[1], model) for model in sys.argv[2:]))
