"""Writes a row for each order of the test, which the gate judges."""

import csv

from client import Result, ask_all

with open("rows.csv", "w", newline="") as file:
    csv.writer(file).writerows([Result._fields, *ask_all()])
