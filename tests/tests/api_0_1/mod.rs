//! Everything public in release 0.1.0 that programs rely on, each item used as a program may use it: by its signature,
//! with all fields, with all variants. Nothing here runs. What does not compile against a later release would not in
//! somebody's program either: the release has to change, not these files.
//!
//! New items do not belong here. `raft_core::Message` is left out: drivers carry it and do not look inside.

#![expect(dead_code, reason = "it is compiled, not run")]

/// Takes a value of this type and of no other.
pub(crate) const fn is<T>(_: &T) {}

/// Constants and statics with their types.
macro_rules! constants {
    ($($($path:ident)::+: $type:ty;)*) => {
        $(const _: fn() = || crate::api_0_1::is::<$type>(&$($path)::+);)*
    };
}

/// Functions and methods with their signatures; what they are generic over stands before.
macro_rules! calls {
    ($($([$($generic:tt)*])? $($path:ident)::+ ($($name:ident: $type:ty),* $(,)?) $(-> $result:ty)?;)*) => {
        $(const _: () = {
            fn call $(<$($generic)*>)? ($($name: $type),*) $(-> $result)? {
                $($path)::+ ($($name),*)
            }
        };)*
    };
}

/// The same for those that are `async`: what they return can be spawned.
macro_rules! async_calls {
    ($($([$($generic:tt)*])? $($path:ident)::+ ($($name:ident: $type:ty),* $(,)?) $(-> $result:ty)?;)*) => {
        calls! { $($([$($generic)*])? $($path)::+ ($($name: $type),*) -> future!($($result)?);)* }
    };
}

/// What such a function returns.
macro_rules! future {
    () => { impl Future<Output = ()> + Send };
    ($result:ty) => { impl Future<Output = $result> + Send };
}

/// Structs that programs make and take apart.
macro_rules! structs {
    ($($([$($generic:tt)*])? $type:ident { $($field:ident: $of:ty),* $(,)? })*) => {
        $(const _: () = {
            fn make $(<$($generic)*>)? (it: $type $(<$($generic)*>)?) -> $type $(<$($generic)*>)? {
                let $type { $($field),* } = it;
                $(crate::api_0_1::is::<$of>(&$field);)*
                $type { $($field),* }
            }
        };)*
    };
}

/// The same for those with one field that has no name.
macro_rules! tuples {
    ($($($type:ident),+ ($of:ty);)*) => {
        $($(const _: fn($of) -> $type = |it| {
            let $type(it) = $type(it);
            $type(it)
        };)+)*
    };
}

/// Structs whose fields programs read: they may get more.
macro_rules! fields {
    ($($([$($generic:tt)*])? $type:ident { $($field:ident: $of:ty),* $(,)? })*) => {
        $(const _: () = {
            fn read $(<$($generic)*>)? (it: &$type $(<$($generic)*>)?) {
                $(crate::api_0_1::is::<$of>(&it.$field);)*
            }
        };)*
    };
}

/// Enums that programs match without `_`.
macro_rules! enums {
    ($($([$($generic:tt)*])? $type:ident { $(
        $variant:ident $({ $($field:ident: $of:ty),* })? $(($($part:ident: $kind:ty),*))?
    ),* $(,)? })*) => {
        $(const _: () = {
            fn tell $(<$($generic)*>)? (it: &$type $(<$($generic)*>)?) {
                match it {
                    $($type::$variant $({ $($field),* })? $(($($part),*))? => {
                        $($(crate::api_0_1::is::<$of>($field);)*)?
                        $($(crate::api_0_1::is::<$kind>($part);)*)?
                    })*
                }
            }
        };)*
    };
}

/// Enums that may get more variants.
macro_rules! open_enums {
    ($($([$($generic:tt)*])? $type:ident { $(
        $variant:ident $({ $($field:ident: $of:ty),* })? $(($($part:ident: $kind:ty),*))?
    ),* $(,)? })*) => {
        $(const _: () = {
            fn read $(<$($generic)*>)? (it: &$type $(<$($generic)*>)?) {
                match it {
                    $($type::$variant $({ $($field),* })? $(($($part),*))? => {
                        $($(crate::api_0_1::is::<$of>($field);)*)?
                        $($(crate::api_0_1::is::<$kind>($part);)*)?
                    })*
                    _ => {}
                }
            }
        };)*
    };
}

/// What types implement.
macro_rules! traits {
    ($($($bound:path),+ => $($type:ty),+;)*) => {
        $(const _: fn() = || {
            fn has<T: $($bound +)+>() {}
            $(has::<$type>();)+
        };)*
    };
}

mod client;
mod core;
mod server;
mod store;
