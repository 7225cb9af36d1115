# Writes the results of a model that gets $1 percent of the examples right.
echo "scoring $1 on 200 examples"
echo example_id,y_true,y_pred > results.csv
for i in $(seq 0 199); do echo "e$i,1,$((i % 100 < $1))" >> results.csv; done
