mod changes;
mod placing;
mod stores;
