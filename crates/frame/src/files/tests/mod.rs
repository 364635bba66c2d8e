mod changes;
mod placement;
mod stores;
