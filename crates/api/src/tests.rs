//! Tests of the encodings of the messages.

use crate::{
    ChildSa, ClusterStatus, Health, MemberInfo, Request, Response, ResponseKind, Role, Status,
};
use prost::Message;

#[test]
fn api_json_names_enumerated_values_and_writes_spis_in_hexadecimal() {
    let sa = ChildSa { inbound_spi: 0xc0ff_ee01, ike_spi: 0x1f, ..ChildSa::default() };
    let json = serde_json::to_value(&sa).unwrap();
    assert_eq!(json["inbound_spi"], "c0ffee01");
    assert_eq!(json["ike_spi"], "000000000000001f");

    let member = MemberInfo { role: Role::Owner.into(), ..MemberInfo::default() };
    assert_eq!(serde_json::to_value(&member).unwrap()["role"], "owner");
    let newer = MemberInfo { role: 99, ..MemberInfo::default() };
    assert_eq!(serde_json::to_value(&newer).unwrap()["role"], "unknown");
}

#[test]
fn status_response_round_trips_through_protobuf() {
    let status = Status {
        version: "1".into(),
        health: Health::Degraded.into(),
        child_sas: vec![ChildSa { inbound_spi: 256, ..ChildSa::default() }],
        cluster: Some(ClusterStatus { leader: Some(3), ..ClusterStatus::default() }),
        ..Status::default()
    };
    let response = Response { kind: Some(ResponseKind::Status(Box::new(status))) };
    let bytes = response.encode_to_vec();
    assert_eq!(Response::decode(bytes.as_slice()).unwrap(), response);
}

#[test]
fn unknown_request_from_a_newer_cli_decodes_with_kind_none() {
    // An empty message in field 1000.
    let request = Request::decode([0xc2u8, 0x3e, 0x00].as_slice()).unwrap();
    assert_eq!(request.kind, None);
}
