import pickle
from pathlib import Path

from rows import FEATURES, read_rows
from sklearn.ensemble import ExtraTreesClassifier
from sklearn.linear_model import LogisticRegression
from sklearn.neighbors import KNeighborsClassifier

RECIPES = {
    "linear": LogisticRegression(),
    "trees": ExtraTreesClassifier(10, random_state=0),
    "neighbour": KNeighborsClassifier(1),
}

rows = read_rows()
model = RECIPES[Path("recipe").read_text()].fit(rows[FEATURES], rows.label)
Path("out").mkdir()
Path("out/model.pickle").write_bytes(pickle.dumps(model))
