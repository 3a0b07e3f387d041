mod bounds;
mod encryption;
mod names;
mod survivors;
