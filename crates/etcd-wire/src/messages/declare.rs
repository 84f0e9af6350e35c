//! `messages!`: declares each field of a message once, for both protobuf and JSON.

/// Declares messages. A field is `TAG: TYPE name (JSON NAMES);`, where the type is a scalar of protobuf, a message,
/// `[REPEATED]`, or `enum("MODULE")` with the module of its JSON mapping. A field in braces is copied as it is.
macro_rules! messages {
    ($($(#[$meta:meta])* $name:ident { $($fields:tt)* })*) => {
        $(messages!(@next [$(#[$meta])* pub struct $name] [] $($fields)*);)*
    };
    (@next [$($head:tt)*] [$($done:tt)*]) => {
        #[derive(Clone, PartialEq, prost::Message, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        $($head)* { $($done)* }
    };
    (@next $head:tt [$($done:tt)*] { $($verbatim:tt)* } $($rest:tt)*) => {
        messages!(@next $head [$($done)* $($verbatim)*] $($rest)*);
    };
    (@next $head:tt $done:tt $tag:tt: enum($json:tt) $name:ident $(($($names:tt)*))?; $($rest:tt)*) => {
        messages!(@add $head $done [$($rest)*] [$tag $name $($($names)*)?] (int32) (with = $json,) i32);
    };
    (@next $head:tt $done:tt $tag:tt: $type:tt $name:ident $(($($names:tt)*))?; $($rest:tt)*) => {
        messages!(@field $head $done [$($rest)*] [$tag $name $($($names)*)?] $type);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt int64) => {
        messages!(@add $head $done $rest $field (int64) (with = "crate::json::number",) i64);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt uint64) => {
        messages!(@add $head $done $rest $field (uint64) (with = "crate::json::number",) u64);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt uint32) => {
        messages!(@add $head $done $rest $field (uint32) () u32);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt bool) => {
        messages!(@add $head $done $rest $field (bool) (deserialize_with = "crate::json::nullable",) bool);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt string) => {
        messages!(@add $head $done $rest $field (string) (deserialize_with = "crate::json::nullable",) String);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt bytes) => {
        messages!(@add $head $done $rest $field (bytes = "bytes") (with = "crate::json::base64",) bytes::Bytes);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt [string]) => {
        messages!(@add $head $done $rest $field (string, repeated) (deserialize_with = "crate::json::nullable",) Vec<String>);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt [$message:ident]) => {
        messages!(@add $head $done $rest $field (message, repeated) (deserialize_with = "crate::json::nullable",) Vec<$message>);
    };
    (@field $head:tt $done:tt $rest:tt $field:tt $message:ident) => {
        messages!(@add $head $done $rest $field (message) () Option<$message>);
    };
    (
        @add $head:tt [$($done:tt)*] [$($rest:tt)*] [$tag:tt $name:ident $($names:tt)*]
        ($($prost:tt)*) ($($serde:tt)*) $($type:tt)*
    ) => {
        messages!(@next $head [
            $($done)*
            #[prost($($prost)*, tag = $tag)]
            #[serde($($serde)* skip_serializing_if = "crate::json::is_default", $($names)*)]
            pub $name: $($type)*,
        ] $($rest)*);
    };
}
