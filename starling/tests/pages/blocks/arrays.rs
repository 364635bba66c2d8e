//! docs/arrays.md

#[cfg(feature = "array")]
mod products {
    use starling::prelude::*;

    #[tokio::main]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let cluster = Cluster::local(2).await?;
        let numbers = Array::arange(&cluster, 1, 10_001_i64, 1, Blocks::Auto);
        let products = numbers.expand_dims(-1) * &numbers;
        println!("{}", products.show().await?);
        println!("{}", products.sum(All).value().await?);
        Ok(())
    }
}

#[cfg(feature = "array")]
mod steps {
    use starling::prelude::*;

    fn explained(cluster: Cluster) -> Result<(), ArrayError> {
        use starling::array::random;

        let x = random::normal(&cluster, [16_000, 16_000], 0.0, 1.0, 7, Blocks::Auto);
        println!("{}", (&x * 2.0 + 1.0).mean(All).explain()?);

        Ok(())
    }

    fn closures(prices: Array<f64>, line: Array<f64>) {
        use starling::array::PadMode;
        use starling::ndarray::Array1;

        let cents = prices.map_blocks(task!(|block: &Block<f64>| Block::from(block.view().mapv(|price| (price * 100.0).round() as i64))));
        let smooth = line.map_overlap([1], PadMode::Edge, task!(|block: &Block<f64>| {
            let means = block.as_slice().windows(3).map(|three| three.iter().sum::<f64>() / 3.0);
            Block::from(Array1::from_iter(means))
        }));
    }
}

#[cfg(feature = "array-zarr")]
mod stored {
    use starling::prelude::*;

    async fn run(cluster: Cluster) -> Result<(), ArrayError> {
        use starling::array::files::{ZarrCompression, ZarrOptions};

        let wind = Array::<f32>::from_zarr(&cluster, "s3://weather/2026.zarr/wind").await?;
        let daily = wind.reshape([-1, 24, 721, 1440]).mean(1);
        let compression = ZarrCompression::Gzip { level: 5 };
        daily.to_zarr("/data/daily.zarr", ZarrOptions { chunks: Some(vec![30, 0, 0]), compression, ..ZarrOptions::default() }).await?;
        daily.at(0, 0).to_npy("first-day.npy").await?;

        Ok(())
    }
}

#[cfg(feature = "array-zarr")]
mod xarray {
    use starling::prelude::*;

    async fn run(cluster: Cluster) -> Result<(), ArrayError> {
        use starling::array::files::{ZarrOptions, ZarrReadOptions, zarr_variable};

        let path = "gs://weather/2026.zarr/wind";
        let wind = Array::<f64>::from_zarr_with(&cluster, path, ZarrReadOptions::default().mask_and_scale(true)).await?;
        let variable = zarr_variable(&cluster, path).await?;
        let options = ZarrOptions { attributes: variable.attributes, ..ZarrOptions::default() };
        wind.nanmean(0).to_zarr_with_dimensions("/data/means.zarr/wind", &variable.dimensions[1..], options).await?;

        Ok(())
    }
}

#[cfg(feature = "array-linalg")]
mod factors {
    use starling::prelude::*;

    async fn run(samples: Array<f64>, answers: Array<f64>) -> Result<(), ArrayError> {
        use starling::array::compute_all;

        let (u, s, vh) = samples.svd();
        let factors = compute_all([&u, &s, &vh]).await?;
        let weights = samples.lstsq(&answers).compute().await?;

        Ok(())
    }
}

#[cfg(all(feature = "array", feature = "frame"))]
mod columns {
    use starling::frame::Frames;
    use starling::prelude::*;

    async fn run(frames: Frames) -> Result<(), Box<dyn std::error::Error>> {
        use starling::array::Nulls;

        let frame = frames.sql("SELECT CAST(score AS DOUBLE) AS score FROM posts").await?;
        let scores = Array::<f64>::from_frame_column(frame, "score", Nulls::Nan).await?;
        let (counts, edges) = scores.histogram(20).await?;
        let ranks = scores.argsort_descending(0).to_bag().await?;

        Ok(())
    }
}
