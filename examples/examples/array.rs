//! Arrays: computes the trend in each cell of a gridded temperature record, and draws a map of the trends.
//!
//! ```text
//! cargo run --release --example array --features array
//! cargo run --release --example array --features array -- --size 20 --picture trend.png
//! cargo run --release --example array --features array -- --join 10.12.0.10:8786 --data s3://bucket/temperature.zarr
//! ```
//!
//! The record has a temperature for each month, latitude and longitude. It is generated from random numbers unless it
//! exists at `--data`. Every `node` has the array kernels, so the cluster needs no custom binary.

#![allow(clippy::print_stdout, reason = "what the example shows is its output")]

use std::f64::consts::{FRAC_PI_2, TAU};
use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result};
use clap::Parser;
use starling::array::files::ZarrOptions;
use starling::array::random;
use starling::ndarray::{ArrayD, Axis};
use starling::prelude::*;

/// Blocks are large, and this allocator reuses their memory.
#[global_allocator]
static ALLOCATOR: starling::MiMalloc = starling::MiMalloc;

const FIRST_YEAR: usize = 1980;
const MONTHS: usize = 40 * 12;

/// Computes the trend in each cell of a gridded temperature record.
#[derive(Parser)]
struct Args {
    /// The Zarr array with the record: a directory shared by all workers, or a URL. It is created if missing, by
    /// default in a temporary directory
    #[arg(long, value_name = "PATH")]
    data: Option<String>,
    /// The size of a new record in MB
    #[arg(long, default_value = "300", value_parser = clap::value_parser!(u32).range(1..))]
    size: u32,
    /// The PNG file for the map of trends
    #[arg(long, value_name = "PATH", default_value = "anomalies.png")]
    picture: PathBuf,
    /// Use the running cluster of the node at this address, such as 10.12.0.10:8786
    #[arg(long, value_name = "ADDRESS", requires = "data")]
    join: Option<String>,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    let cluster = match &args.join {
        Some(address) => Cluster::connect(address).await?,
        None => Cluster::local(2).await?,
    };
    let directory = tempfile::tempdir()?;
    let data = args.data.unwrap_or_else(|| directory.path().join("temperature.zarr").display().to_string());
    let mut started = Instant::now();

    if let Err(ArrayError::Missing { .. }) = Array::<f32>::from_zarr(&cluster, &data).await {
        new_record(&cluster, args.size).to_zarr(&data, ZarrOptions::default()).await?;
        log_step("made a record of temperatures", &mut started);
    }
    let temperature = Array::<f32>::from_zarr(&cluster, &data).await?.astype::<f64>();
    let (months, rows) = (temperature.shape()[0], temperature.shape()[1]);
    println!("{data}: months, latitudes and longitudes {:?}", temperature.shape());

    // The climatology: the mean of each calendar month in each cell.
    let month_of_year: Vec<i64> = (0..months as i64).map(|month| month % 12).collect();
    let climate = temperature.group_mean(&month_of_year, 12, 0).persist().await?;
    let north = climate.slice(s![.., ..rows / 2, ..]).mean([1, 2]).compute().await?;
    log_step("the climate of the northern half, from January to December, in °C", &mut started);
    println!("{north:5.1}");

    // The anomalies: the differences from the climatology. They are computed on demand, and never stored.
    let anomalies = &temperature - climate.take(&month_of_year, 0);

    // Rows near the poles are short, so they count less.
    let weights = latitudes(&cluster, rows).cos();
    let weights = &weights / weights.sum(All);
    let by_year = anomalies.mean(2).matmul(&weights).reshape([-1, 12]).mean(1).compute().await?;
    log_step("the mean anomaly of each year, in °C", &mut started);
    for (number, decade) in by_year.axis_chunks_iter(Axis(0), 10).enumerate() {
        println!("{} {decade:5.2}", FIRST_YEAR + 10 * number);
    }

    // The least-squares slope of each cell's anomalies.
    let middle = (months - 1) as f64 / 2.0;
    let decades = (Array::arange(&cluster, 0.0, months as f64, 1.0, Blocks::Auto) - middle) / 120.0;
    let slopes = (&anomalies * decades.reshape([-1, 1, 1])).sum(0) / decades.square().sum(All);
    let slopes = slopes.compute().await?;
    log_step("the trend at each place", &mut started);
    let largest = draw(&slopes, &args.picture)?;
    println!("{}: from blue to red, -{largest:.2} to {largest:.2} °C in a decade", args.picture.display());

    cluster.shutdown().await;
    Ok(())
}

/// Prints a finished step and its duration, and resets `started` for the next step.
fn log_step(step: &str, started: &mut Instant) {
    println!("\n{step} ({:.2} s)", started.elapsed().as_secs_f64());
    *started = Instant::now();
}

/// The latitude of each row in radians, from north to south.
fn latitudes(cluster: &Cluster, rows: usize) -> Array<f64> {
    let first = FRAC_PI_2 * (1.0 - 1.0 / rows as f64);
    Array::linspace(cluster, first, -first, rows, Blocks::Auto)
}

/// A lazy array with a synthetic record of about this size. Axes of length 1 are broadcast.
fn new_record(cluster: &Cluster, megabytes: u32) -> Array<f32> {
    let cells = f64::from(megabytes) * 1e6 / (4 * MONTHS) as f64;
    let rows = (cells / 2.0).sqrt() as usize;
    let shape = [MONTHS, rows, 2 * rows];
    let month = Array::arange(cluster, 0.0, MONTHS as f64, 1.0, Blocks::Auto).reshape([-1, 1, 1]);
    let north = latitudes(cluster, rows).sin().reshape([-1, 1]); // 1 at the north pole, and -1 at the south pole
    let longitude = Array::linspace(cluster, 0.0, TAU, 2 * rows, Blocks::Auto);

    let mean = 28.0 - 45.0 * north.square();
    let seasons = &north * (&month * (TAU / 12.0)).cos() * -12.0;
    let trend = (&north * 0.2 + 0.1) * (&month / 120.0);
    let region = (-((&north - 0.6).square() * 20.0 + (longitude - 4.0).square() * 5.0)).exp();
    let warm_decade = month.greater_equal((MONTHS - 120) as f64).astype::<f64>() * region * 2.0;
    let common_weather = random::normal(cluster, [MONTHS, 1, 1], 0.0, 0.2, 1, Blocks::Auto);
    let weather = random::normal(cluster, shape, 0.0, 1.5, 2, Blocks::Auto);
    (weather + common_weather + mean + seasons + trend + warm_decade).astype()
}

/// Draws a map: white where it is 0, red above and blue below. Returns the value of the darkest colours.
fn draw(map: &ArrayD<f64>, path: &Path) -> Result<f64> {
    const RED: [f64; 3] = [178.0, 24.0, 43.0];
    const BLUE: [f64; 3] = [33.0, 102.0, 172.0];

    let largest = map.iter().fold(f64::MIN_POSITIVE, |largest, value| largest.max(value.abs()));
    let (rows, columns) = (map.shape()[0], map.shape()[1]);
    let scale = 1200_usize.div_ceil(columns);
    let mut pixels = Vec::with_capacity(3 * rows * columns * scale * scale);
    for row in 0..rows * scale {
        for column in 0..columns * scale {
            let fraction = map[[row / scale, column / scale]] / largest;
            let darkest = if fraction < 0.0 { BLUE } else { RED };
            pixels.extend(darkest.map(|darkest| (255.0 + (darkest - 255.0) * fraction.abs()) as u8));
        }
    }

    let file = File::create(path).with_context(|| format!("{} cannot be written", path.display()))?;
    let mut picture = png::Encoder::new(BufWriter::new(file), (columns * scale) as u32, (rows * scale) as u32);
    picture.set_color(png::ColorType::Rgb);
    let mut picture = picture.write_header()?;
    picture.write_image_data(&pixels)?;
    picture.finish()?;
    Ok(largest)
}
