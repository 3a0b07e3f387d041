//! `/v1/coordinate/*`: network coordinates.

use lictor_core::api::coordinate::{Datacenter, NodeCoordinate, Request};
use lictor_core::api::{Error, Response};
use lictor_core::coordinate::Coordinate;

use crate::form::{Form, Parsing, Shape, decoded};
use crate::response::{self, Refusal};
use crate::schema::{self, Body};
use crate::types::{CoordinateJson, DatacenterCoordinatesJson, NodeCoordinateJson, Seconds};

/// Parses a request for the coordinates of the servers in all datacenters.
pub(crate) fn of_datacenters(form: Form<'_>) -> Parsing {
    form.call_here(Request::Datacenters, Shape::Json)
}

/// Parses a request for the coordinates of all nodes.
pub(crate) fn of_nodes(form: Form<'_>) -> Parsing {
    form.call(Request::Nodes { read: form.params.read_options()? }, Shape::Read)
}

/// Parses a request for the coordinate of one node. The call reads all coordinates, and a filter selects the node.
pub(crate) fn of_node(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let shape = Shape::Own(|reply, _| match reply {
        Ok(Response::NodeCoordinates(read)) if read.value.is_empty() => Some(response::nothing(&read.meta)),
        _ => None,
    });
    form.call(Request::Nodes { read: form.params.read_options()? }, shape)
}

/// Parses a coordinate update for a node that has no agent.
pub(crate) fn update(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let (node, segment, coordinate) = decoded(&form.body()?, |fields: Body<'_, schema::NodeCoordinate>| {
        let coordinate = fields.coord().read(|fields| {
            let error = fields.error();
            let adjustment = fields.adjustment();
            let height = fields.height();
            Some(Coordinate { vector: fields.vector().try_into().ok()?, error, adjustment, height })
        });
        (fields.node(), fields.segment(), coordinate.flatten())
    })?;
    let coordinate = coordinate.filter(|it| it.is_valid() && segment.is_empty());
    let coordinate = coordinate.ok_or_else(|| Refusal::of(&Error::Invalid("incompatible coordinate".to_owned())))?;
    form.call(Request::Update(NodeCoordinate { node, coordinate }), Shape::Empty)
}

impl From<&Coordinate> for CoordinateJson {
    fn from(coordinate: &Coordinate) -> Self {
        Self {
            vector: coordinate.vector.map(Seconds),
            error: Seconds(coordinate.error),
            adjustment: Seconds(coordinate.adjustment),
            height: Seconds(coordinate.height),
        }
    }
}

/// Converts nodes and their coordinates to JSON.
pub(crate) fn nodes(nodes: &[NodeCoordinate]) -> Vec<NodeCoordinateJson<'_>> {
    let json = nodes.iter().map(|NodeCoordinate { node, coordinate }| NodeCoordinateJson {
        node,
        segment: "",
        coord: CoordinateJson::from(coordinate),
    });
    json.collect()
}

/// Converts datacenters to JSON.
pub(crate) fn datacenters(datacenters: &[Datacenter]) -> Vec<DatacenterCoordinatesJson<'_>> {
    let json = datacenters.iter().map(|Datacenter { name, places: servers }| DatacenterCoordinatesJson {
        datacenter: name,
        area: "wan",
        coordinates: nodes(servers),
    });
    json.collect()
}
