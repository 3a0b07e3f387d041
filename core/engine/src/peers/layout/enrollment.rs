//! The layout of the requests and results of enrollment. These types appear only inside variants that protocol 15
//! added.

use super::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::api::enrollment::{self, Secret};

impl Layout for [u8; 32] {
    fn write(&self, out: &mut Writer) {
        out.put(self);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        input.array()
    }
}

impl<T: Layout> Layout for Secret<T> {
    fn write(&self, out: &mut Writer) {
        self.0.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        T::read(input).map(Self)
    }
}

structs! {
    enrollment::Fingerprint { 0 }
    enrollment::Authority { certificate }
    enrollment::Authorities { generation, current, next, previous }
    enrollment::JoinToken { id, role, uses, uses_left, expires, exec, pin }
    enrollment::Report { trusted, issuer, keys }
    enrollment::Machine { name, role, public_key, join_token, exec, accessor, report, renewed_at }
    enrollment::Proof { binding, signature }
    enrollment::Enrollment { token, secret, name, public_key, role, proof }
    enrollment::Renewal { name, role, report, proof }
    enrollment::TokenSpec { role, uses, ttl, exec }
    enrollment::Rotation { step, generation, force }
    enrollment::CreatedToken { token, secret, datacenter, domain, servers }
    enrollment::State { authorities, machines, endangered_tokens, obstacles }
    enrollment::MachineState { machine, status, since_renewal }
    enrollment::Rotated { authorities }
    enrollment::Grant { name, role, public_key, exec, agent_token, dns_token, authorities, lifetime, is_provisional }
    enrollment::Local { authorities, advertised, members }
}

enums! {
    enrollment::Request {
        0 CreateToken(spec),
        1 ListTokens,
        2 DeleteToken { id },
        3 ReadState,
        4 Rotate(rotation),
        5 Enroll(enrollment),
        6 Renew(renewal),
        7 ReadLocal,
        8 SaveToken { spec, secret },
        9 DeleteMachine { name },
    }
    enrollment::Role { 0 Client, 1 Server }
    enrollment::Step { 0 Begin(authority), 1 Issue, 2 Retire }
    enrollment::Answer {
        0 TokenCreated(created),
        1 Tokens(tokens),
        2 State(state),
        3 Rotated(rotated),
        4 Granted(grant),
        5 Local(local),
    }
    enrollment::Refusal {
        0 NotEnabled,
        1 Invalid(why),
        2 NoSuchToken,
        3 UnknownToken,
        4 Expired,
        5 UsedUp,
        6 WrongRole { name, wants_server },
        7 NameIsLive(name),
        8 NameOfServer(name),
        9 BadProof,
        10 UnknownMachine(name),
        11 TooManyTokens(limit),
        12 TooManyMachines(limit),
        13 OutOfStep(generation),
        14 Waiting { obstacles, more },
    }
    enrollment::Obstacle { 0 Behind(name), 1 LacksKey(name), 2 Failed(name), 3 NotEnrolled(name), 4 Datacenter(name) }
}
