//! Pins and fetches remote inputs from S3, HTTPS servers and the Hugging Face Hub.
