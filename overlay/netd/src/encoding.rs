//! JSON encodings for types that do not implement serde's traits.

/// Encodes values as text, in their `Display` format.
pub mod text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::de::{Deserialize, Deserializer, Error};
    use serde::ser::Serializer;

    pub fn serialize<T: Display, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(from)?.parse().map_err(Error::custom)
    }

    pub mod list {
        use std::fmt::Display;
        use std::str::FromStr;

        use serde::de::{Deserialize, Deserializer, Error};
        use serde::ser::Serializer;

        pub fn serialize<T: Display, S: Serializer>(list: &[T], to: S) -> Result<S::Ok, S::Error> {
            to.collect_seq(list.iter().map(T::to_string))
        }

        pub fn deserialize<'de, T, D>(from: D) -> Result<Vec<T>, D::Error>
        where
            T: FromStr<Err: Display>,
            D: Deserializer<'de>,
        {
            let list = Vec::<String>::deserialize(from)?;
            list.iter().map(|item| item.parse().map_err(Error::custom)).collect()
        }
    }
}

/// Encodes a table as a list of rows, in the order of their ids.
pub mod rows {
    use rswarm_types::Table;
    use rswarm_types::table::Row;
    use serde::de::{Deserialize, Deserializer};
    use serde::ser::{Serialize, Serializer};

    pub fn serialize<R: Row + Serialize, S: Serializer>(rows: &Table<R>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(rows.iter())
    }

    pub fn deserialize<'de, R: Row + Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<Table<R>, D::Error> {
        Ok(Vec::<R>::deserialize(from)?.into_iter().collect())
    }
}

/// Encodes a set as a list, in its order.
pub mod members {
    use imbl::OrdSet;
    use serde::de::{Deserialize, Deserializer};
    use serde::ser::{Serialize, Serializer};

    pub fn serialize<T: Ord + Serialize, S: Serializer>(set: &OrdSet<T>, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(set.iter())
    }

    pub fn deserialize<'de, T, D>(from: D) -> Result<OrdSet<T>, D::Error>
    where
        T: Clone + Ord + Deserialize<'de>,
        D: Deserializer<'de>,
    {
        Ok(Vec::<T>::deserialize(from)?.into_iter().collect())
    }
}
