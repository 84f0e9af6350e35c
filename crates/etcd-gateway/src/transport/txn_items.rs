//! Counts the list items of an encoded message, which predicts the memory that decoding it takes.

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The fields `success` and `failure` of `TxnRequest`, and `request_txn` of `RequestOp`.
const BRANCHES: [u32; 2] = [2, 3];
const NESTED: u32 = 4;
/// prost rejects deeper messages.
const DEPTH_MAX: usize = 100;

/// Returns the number of top-level fields of any message.
pub(crate) fn count_fields(message: &[u8]) -> usize {
    fields(message).count()
}

/// Returns the number of comparisons and operations of a transaction, including nested ones.
pub(crate) fn count_txn_items(txn: &[u8]) -> usize {
    count_nested(txn, DEPTH_MAX)
}

fn count_nested(txn: &[u8], depth: usize) -> usize {
    let item = |(tag, operation)| match depth > 0 && BRANCHES.contains(&tag) {
        true => {
            1 + fields(operation)
                .filter(|(tag, _)| *tag == NESTED)
                .map(|(_, txn)| count_nested(txn, depth - 1))
                .sum::<usize>()
        }
        false => 1,
    };
    fields(txn).map(item).sum()
}

/// Returns the tag and payload of each field up to the first malformed one, where decoding fails too.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        let mut payload: &[u8] = &[];
        if wire_type == WireType::LengthDelimited {
            let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
            (payload, message) = message.split_at_checked(length)?;
        } else {
            skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        }
        Some((tag, payload))
    })
}

#[cfg(test)]
mod tests {
    use etcd_wire::messages::{Compare, Operation, RequestOp, TxnRequest};
    use prost::Message as _;

    use super::*;

    #[test]
    fn counts_nested_items_and_tolerates_truncation() {
        let inner = TxnRequest {
            compare: vec![Compare::default(); 2],
            success: vec![RequestOp::default(); 3],
            failure: vec![RequestOp::default(); 5],
        };
        let nested = RequestOp { request: Some(Operation::Txn(inner.clone())) };
        let encoded = TxnRequest { failure: vec![nested; 4], ..inner }.encode_to_vec();
        assert_eq!(count_txn_items(&encoded), 2 + 3 + 4 * 11);
        assert_eq!(count_fields(&encoded), 9);
        for length in 0..encoded.len() {
            assert!(count_txn_items(&encoded[..length]) < 49, "{length}");
        }
    }
}
