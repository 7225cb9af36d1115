//! Deployments behind a real gateway.

mod alarms;
mod autoscaling;
mod chat_example;
mod clients;
mod fixture;
mod keys;
mod presets;
mod programs;
mod staging;
mod steps;
mod tls;
mod workers;
