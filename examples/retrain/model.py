"""Predicts a flight's minutes in the air: its route's mean, or for a new route a line over the distance."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path


@dataclass
class Model:
    route_minutes: dict[str, float]
    minutes_per_mile: float
    base_minutes: float

    def predict(self, origin: str, dest: str, distance: float) -> float:
        by_distance = self.base_minutes + self.minutes_per_mile * distance
        return round(self.route_minutes.get(f"{origin}-{dest}", by_distance), 1)

    def save(self, folder: Path) -> None:
        folder.mkdir()
        (folder / "model.json").write_text(json.dumps(asdict(self)))

    @staticmethod
    def load(folder: Path) -> "Model":
        return Model(**json.loads((folder / "model.json").read_text()))
