import os
import pickle
from pathlib import Path

import pandas
from rows import FEATURES, read_rows

rows = read_rows()
model = pickle.loads((Path(os.environ["RUNYARD_INPUT_MODEL"]) / "model.pickle").read_bytes())
ids = rows.customer_id + rows.time.astype(str) if "time" in rows else rows.customer_id
results = {"id": ids, "cluster_id": rows.customer_id, "y_true": rows.label, "y_pred": model.predict(rows[FEATURES])}
pandas.DataFrame(results).to_csv("rows.csv", index=False)
