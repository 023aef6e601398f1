//! The results as self-contained SVG pictures.

mod compare;
mod svg;
mod timeline;

pub use compare::compare;
pub use timeline::{burst, warmth};

/// A colour and a shape for each policy, in the order of [`crate::policies::all`]. Colour-blind people can distinguish the colours
/// (Okabe and Ito).
const MARKS: [(&str, svg::Shape); 7] = [
    ("#777777", svg::Shape::Circle),
    ("#e69f00", svg::Shape::Square),
    ("#cc79a7", svg::Shape::Triangle),
    ("#56b4e9", svg::Shape::Square),
    ("#009e73", svg::Shape::Diamond),
    ("#d55e00", svg::Shape::Circle),
    ("#0072b2", svg::Shape::Triangle),
];
