//! The JSON types for network coordinates.

object! {
    /// A Vivaldi network coordinate. All distances are in seconds.
    Coordinate / CoordinateJson {
        /// The position.
        "Vec" vector: Vec<f64> => [Seconds; DIMENSIONS],
        /// The estimated relative error.
        "Error" error: f64 => Seconds,
        /// The offset that is added to every distance.
        "Adjustment" adjustment: f64 => Seconds,
        /// The distance from the node to the network's core.
        "Height" height: f64 => Seconds,
    }
}

object! {
    /// A node with its coordinate.
    NodeCoordinate / NodeCoordinateJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The network segment. Always empty in Lictor.
        "Segment" segment: String => &'a str,
        /// The coordinate.
        "Coord" coord: Coordinate => CoordinateJson,
    }
}

object! {
    /// The WAN coordinates of a datacenter's servers.
    DatacenterCoordinates / DatacenterCoordinatesJson<'a> {
        /// The datacenter.
        "Datacenter" datacenter: String => &'a str,
        /// The network area.
        "AreaID" area: String => &'a str,
        /// The servers.
        "Coordinates" coordinates: Vec<NodeCoordinate> => Vec<NodeCoordinateJson<'a>>,
    }
}
