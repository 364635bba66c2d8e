//! The code blocks of the README and of the pages under `docs`, one file for each page. Each block is here without its
//! comments and with the code that the page leaves out. Nothing here is run.

mod actors;
mod arrays;
mod bags;
mod command_line;
mod coordination;
mod files;
mod from_dask;
mod getting_started;
mod jobs;
mod readme;
mod sharing;
mod sql;
mod tasks;
mod tickets;
