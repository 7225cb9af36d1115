"""Writes synthetic support tickets, made from templates and labelled with the team that handles them."""

import argparse
import csv
import itertools
import random
from pathlib import Path

PROBLEMS = {
    "billing": [
        "I was charged twice",
        "the invoice shows the wrong amount",
        "my refund has not arrived",
        "my card payment was declined",
        "the subscription price went up",
    ],
    "shipping": [
        "my parcel is late",
        "the tracking number does not work",
        "the courier went to the wrong address",
        "the box arrived damaged",
        "half of my order is missing",
    ],
    "account": [
        "I forgot my password",
        "my account is locked",
        "the login code never comes",
        "I cannot change my email address",
        "somebody else signed in as me",
    ],
    "bugs": [
        "the app crashes at startup",
        "the search page stays blank",
        "the export button does nothing",
        "the screen freezes when I scroll",
        "I get error 500 on the dashboard",
    ],
}
OPENINGS = ["Hello,", "Hi team,", "Urgent:", "Good morning,", "Sorry to bother you, but", "Once again"]
CLOSINGS = ["Please help.", "What should I do?", "Thanks.", "This started yesterday.", "Call me back.", "Any news?"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("data"))
    args = parser.parse_args()

    tickets = [
        (f"{opening} {problem}. {closing}", team)
        for team, problems in PROBLEMS.items()
        for opening, problem, closing in itertools.product(OPENINGS, problems, CLOSINGS)
    ]
    random.Random(0).shuffle(tickets)
    args.out.mkdir(parents=True, exist_ok=True)
    for name, part in [("test", tickets[:240]), ("train", tickets[240:])]:
        with (args.out / f"{name}.csv").open("w", newline="", encoding="utf-8") as file:
            csv.writer(file).writerows([("text", "team"), *part])


if __name__ == "__main__":
    main()
