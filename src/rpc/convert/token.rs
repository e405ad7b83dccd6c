//! Converts join tokens that a controller forwards to the leader, and the leader's responses.
//!
//! A *redemption* is a router's request to exchange its join token for a certificate. The leader decides whether the
//! token is valid for that router and its key.

use super::InvalidRequest;
use pilothouse_domain::ids::{RouterId, TokenId};
use pilothouse_domain::token::{Redemption, RedemptionKind, TokenRefusal};
use pilothouse_proto::peer::Header;
use pilothouse_proto::relay as wire;

pub fn from_wire(request: wire::RelayRedeemToken) -> Result<Redemption, InvalidRequest> {
    let hash = |bytes: Vec<u8>| bytes.try_into().map_err(|_| InvalidRequest::Token);
    Ok(Redemption {
        id: TokenId::from_slice(&request.token_id).ok_or(InvalidRequest::Token)?,
        secret_sha256: hash(request.secret_sha256)?,
        subject: RouterId::new(request.router_id)?,
        key_sha256: hash(request.key_sha256)?,
    })
}

/// Creates the message that forwards a redemption. `hops` is the number of times that it was forwarded.
pub fn to_wire(redemption: &Redemption, header: Option<Header>, hops: u32) -> wire::RelayRedeemToken {
    wire::RelayRedeemToken {
        header,
        hops,
        token_id: redemption.id.to_bytes().into(),
        secret_sha256: redemption.secret_sha256.into(),
        router_id: redemption.subject.to_string(),
        key_sha256: redemption.key_sha256.into(),
    }
}

/// Creates the leader's response.
pub fn answer(judgement: Result<RedemptionKind, TokenRefusal>) -> wire::RedeemTokenResponse {
    let refusal = judgement.err().map(|refusal| refusal.code().to_owned());
    wire::RedeemTokenResponse {
        refusal: refusal.unwrap_or_default(),
    }
}

/// The leader's decision; `None` if this build does not know the code.
pub fn answer_from_wire(answer: &wire::RedeemTokenResponse) -> Option<Result<RedemptionKind, TokenRefusal>> {
    match answer.refusal.as_str() {
        // The response does not state whether the token was redeemed for the first time, which does not matter here.
        "" => Some(Ok(RedemptionKind::Again)),
        code => TokenRefusal::from_code(code).map(Err),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redemption_and_its_response_round_trip() {
        let redemption = Redemption {
            id: TokenId::from_u128(7),
            secret_sha256: [1; 32],
            subject: RouterId::new("edge-7").unwrap(),
            key_sha256: [2; 32],
        };
        assert_eq!(from_wire(to_wire(&redemption, None, 1)), Ok(redemption.clone()));
        let broken = wire::RelayRedeemToken {
            key_sha256: vec![2; 31],
            ..to_wire(&redemption, None, 1)
        };
        assert_eq!(from_wire(broken), Err(InvalidRequest::Token));
        assert_eq!(
            answer_from_wire(&answer(Ok(RedemptionKind::First))),
            Some(Ok(RedemptionKind::Again))
        );
        for code in <TokenRefusal as strum::VariantNames>::VARIANTS {
            let refusal = TokenRefusal::from_code(code).unwrap();
            assert_eq!(answer_from_wire(&answer(Err(refusal))), Some(Err(refusal)));
        }
        assert_eq!(
            answer_from_wire(&wire::RedeemTokenResponse {
                refusal: "newer".into()
            }),
            None
        );
    }
}
