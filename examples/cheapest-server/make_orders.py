"""Writes a validation set and a test of orders, each with the city that it names. The two share no city."""

import csv
import itertools
import random
from pathlib import Path

SENTENCES = [
    "{name} from {city} ordered a {item}.",
    "Send the {item} to {name} in {city}.",
    "{city}: one {item} for {name}.",
    "I am {name}, in {city}. Where is my {item}?",
]
NAMES = ["Anna", "Boris", "Carla", "David", "Elena", "Felix", "Greta", "Hugo", "Irene", "Jonas", "Karen", "Lucas"]
ITEMS = ["lamp", "chair", "kettle", "bicycle", "guitar", "mirror", "camera", "blanket"]
CITIES = {
    "validation": "Lisbon Oslo Vienna Dublin Madrid Prague",
    "test": "Berlin Athens Zurich Warsaw London Tokyo Cairo Boston Munich Milan Seoul Toronto Lima Helsinki Glasgow",
}

random.seed(0)
for split, cities in CITIES.items():
    Path(split).mkdir(exist_ok=True)
    with open(f"{split}/orders.csv", "w", newline="") as file:
        rows = csv.writer(file)
        rows.writerow(["order", "city"])
        for city, sentence in itertools.product(cities.split(), SENTENCES):
            rows.writerow([sentence.format(city=city, name=random.choice(NAMES), item=random.choice(ITEMS)), city])
