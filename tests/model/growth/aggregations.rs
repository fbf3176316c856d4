//! An aggregation takes no more memory than it is charged for, whatever its reducer and the size of its groups.

use pontoon::net::Allocations;
use pontoon::protocol::search::{Allowance, Cell, Collector, Definition, Output, Plan, ResultRow, merge_rows};

const ROWS: usize = 2400;
const REDUCERS: [&str; 6] =
    ["SUM 1 @n", "STDDEV 1 @n", "QUANTILE 2 @n 0.5", "COUNT_DISTINCT 1 @n", "TOLIST 1 @n", "FIRST_VALUE 3 @n BY @n"];

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

#[track_caller]
fn within_charge<R>(what: &str, work: impl FnOnce(&mut Allowance) -> R) -> R {
    let mut allowance = Allowance::new(usize::MAX / 2);
    let (result, allocated) = Allocations::of(|| work(&mut allowance));
    let charged_bytes = allowance.peak_bytes();
    assert!(allocated.peak_bytes <= charged_bytes as i64 + 4096, "{what}: {allocated:?}, charged {charged_bytes}");
    result
}

#[test]
fn reducers_are_charged_for_all_their_memory() {
    let definition = Definition::parse(&words("SCHEMA g NUMERIC n NUMERIC")).unwrap();
    for (reducer, group_size) in REDUCERS.into_iter().flat_map(|it| [1, 2, 12, 200].map(|size| (it, size))) {
        let reducers = String::from_iter((0..10).map(|number| format!(" REDUCE {reducer} AS r{number}")));
        let plan = Plan::parse(&words(&format!("* GROUPBY 1 @g{reducers}")), true, &definition).unwrap();
        let Output::Rows(aggregation) = &plan.output else { unreachable!("it is an aggregation") };
        let row_of = |number: usize| {
            let value = |name: &Vec<u8>| if name == b"g" { number / group_size } else { number };
            let cells = plan.projection.names.iter().map(|name| Cell::Number(value(name) as f64)).collect();
            ResultRow { key: number.to_string().into_bytes().into(), cells, ..ResultRow::default() }
        };
        let part = within_charge(&format!("{reducer} over groups of {group_size}, in a shard"), |allowance| {
            let mut collector = Collector::first_of(aggregation);
            (0..ROWS).try_for_each(|number| collector.push(&mut row_of(number), allowance)).unwrap();
            let mut part = Vec::new();
            collector.put(|_, _| Ok(()), &mut part, allowance).unwrap();
            part
        });
        within_charge(&format!("{reducer} over groups of {group_size}, in a proxy"), |allowance| {
            merge_rows(&plan, aggregation, &[&part], allowance).unwrap()
        });
    }
}
