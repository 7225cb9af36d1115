gain=10
