//! The JSON objects for network coordinates.

objects! {
    /// A network coordinate. Distances are in seconds.
    struct Coordinate / CoordinateJson {
        /// The position, as eight numbers.
        "Vec" vector: Vec<f64> => [Seconds; DIMENSIONS],
        /// The estimated relative error.
        "Error" error: f64 as "?" => Seconds,
        /// An offset for every distance.
        "Adjustment" adjustment: f64 as "?" => Seconds,
        /// The distance to the network's core.
        "Height" height: f64 as "?" => Seconds,
        example = r#"{"Vec": [0, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.00001}"#
    }

    /// A node with its coordinate.
    struct NodeCoordinate / NodeCoordinateJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// Always empty.
        "Segment" segment: String as "?" => &'a str,
        /// The coordinate.
        "Coord" coord: Coordinate => CoordinateJson,
        example = r#"{"Node": "db1", "Segment": "", "Coord": "@Coordinate"}"#
    }

    /// The WAN coordinates of a datacenter's servers.
    struct DatacenterCoordinates / DatacenterCoordinatesJson<'a> {
        /// The datacenter.
        "Datacenter" datacenter: String => &'a str,
        /// Always `wan`.
        "AreaID" area: String => &'a str,
        /// The servers.
        "Coordinates" coordinates: Vec<NodeCoordinate> => Vec<NodeCoordinateJson<'a>>,
    }
}
