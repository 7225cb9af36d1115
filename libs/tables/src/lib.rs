//! Summarizes and checks CSV, JSON Lines and Parquet tables.
