//! Filters as data structures. Their commands and payloads are tested in `commands/`.

use super::*;

fn filter(capacity: u64, error: f64, expansion: u64) -> Bloom {
    let mut filter = Bloom::default();
    filter.push_layer(&Layer::first(capacity, error, Growth { is_scaling: true, expansion }).unwrap(), b"").unwrap();
    filter
}

fn item(number: u32) -> ItemHash {
    ItemHash::of(&number.to_le_bytes())
}

#[test]
fn a_growing_filter_has_all_its_items_and_keeps_its_error_rate() {
    const ITEMS: u32 = 50_000;
    let mut filter = filter(1000, 0.01, 2);
    let added = (0..ITEMS).filter(|number| filter.add(item(*number), &mut 0).unwrap()).count();
    assert_eq!((filter.items(), filter.layers().len()), (added as u64, 6));
    assert!((0..ITEMS).all(|number| filter.contains(item(number), &mut 0)));
    let false_hits = (ITEMS..2 * ITEMS).filter(|number| filter.contains(item(*number), &mut 0)).count();
    assert!((200..600).contains(&false_hits), "{false_hits}");
    assert!(filter.rows.heap_bytes() <= filter.heap_bytes(), "all pages together take what was counted");
}

#[test]
fn a_new_layer_counts_in_full_but_has_no_pages() {
    let mut filter = filter(40_000_000, 0.01, 2);
    assert!(filter.heap_bytes() > 50 << 20 && filter.len() == 1);
    let before = filter.clone();
    assert_eq!(filter.add(item(1), &mut 0), Ok(true));
    assert_eq!((filter.len(), filter.heap_bytes()), (1 + 8, before.heap_bytes()));
    assert!(!before.contains(item(1), &mut 0), "a copy does not see later items");
}

#[test]
fn growth_ends_at_the_limits_without_a_change() {
    for (mut filter, limit) in
        [(filter(2000, 0.01, 32768), BloomError::TooLarge), (filter(1, 1e-300, 1), BloomError::TooManyHashes)]
    {
        let failed = (0..).find(|number| filter.add(item(*number), &mut 0).is_err()).unwrap();
        let before = (filter.items(), filter.size());
        assert_eq!(filter.add(item(failed), &mut 0), Err(limit));
        assert_eq!((filter.items(), filter.size()), before);
        assert_eq!(filter.add(item(0), &mut 0), Ok(false));
    }
}

#[test]
fn an_insertion_is_taken_back_exactly() {
    let rows = |filter: &Bloom| Vec::from_iter(filter.rows.iter().map(|row| (row.prefix(), row.part(1).to_vec())));
    let mut filter = filter(5000, 0.01, 2);
    for number in (0..300_u32).step_by(3) {
        let items = [number, number + 1, number, number / 2].map(u32::to_le_bytes);
        let before = filter.before_insertion(items.iter().map(|item| &item[..])).unwrap();
        let expected = rows(&filter);
        items.iter().for_each(|item| _ = filter.add(ItemHash::of(item), &mut 0).unwrap());
        filter.undo_insertion(&before);
        assert_eq!(rows(&filter), expected);
        filter.add(item(number), &mut 0).unwrap();
    }
    assert!(self::filter(5000, 1e-100, 2).before_insertion([&b"item"[..]].into_iter()).is_none());
}

#[test]
fn invalid_rows_are_refused() {
    let mut filter = filter(100, 0.01, 2);
    let layer = filter.layers().next().unwrap();
    let mut insert =
        |at, prefix: u64, bytes: &[u8]| filter.insert_item(at, [&prefix.to_be_bytes(), b"", bytes]).is_ok();
    assert!(!insert(1, 0, layer.encode().as_flattened()), "it is there already");
    assert!(!insert(1, 1, Layer { bits: 0, ..layer }.encode().as_flattened()));
    assert!(!insert(1, page_prefix(0, 0), &[1; 255]));
    assert!(!insert(0, page_prefix(0, 0), &[1; 256]), "it is out of order");
    assert!(insert(1, page_prefix(0, 0), &[1; 256]));
}
