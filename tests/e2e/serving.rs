//! Deployments behind a real gateway.

mod alarms;
mod autoscaling;
mod chat_example;
mod clients;
mod fixture;
mod inputs;
mod keys;
mod operations;
mod presets;
mod programs;
mod real_servers;
mod staging;
mod staying_up;
mod steps;
mod tls;
mod traffic;
mod workers;
