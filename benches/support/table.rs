//! Collects the rounds of each row, and judges their median against a goal and a floor.

/// The ratio to aim for, and the one that must hold. Their order says whether less or more is better.
#[derive(Clone, Copy)]
pub struct Target {
    pub goal: f64,
    pub floor: f64,
}

impl Target {
    fn reaches(self, ratio: f64, bound: f64) -> bool {
        if self.goal < self.floor { ratio <= bound } else { ratio >= bound }
    }
}

struct Row {
    name: String,
    target: Target,
    /// The measured figure and its reference.
    rounds: Vec<[f64; 2]>,
}

pub struct Table {
    rounds: usize,
    /// The rows that are not printed yet.
    rows: Vec<Row>,
    floors_hold: bool,
}

impl Table {
    /// Prints the head.
    pub fn new(rounds: usize) -> Self {
        println!("| measure | measured | reference | ratio: median (range) | goal | floor | result |");
        println!("| --- | --- | --- | --- | --- | --- | --- |");
        Self { rounds, rows: Vec::new(), floors_hold: true }
    }

    /// An empty table whose rows are printed under the same head, but judged separately.
    pub const fn continuation(&self) -> Self {
        Self { rounds: self.rounds, rows: Vec::new(), floors_hold: true }
    }

    pub const fn rounds(&self) -> usize {
        self.rounds
    }

    pub const fn floors_hold(&self) -> bool {
        self.floors_hold
    }

    /// Adds a round to the row of this name.
    pub fn add(&mut self, name: &str, target: Target, figures: [f64; 2]) {
        match self.rows.iter_mut().find(|row| row.name == name) {
            Some(row) => row.rounds.push(figures),
            None => self.rows.push(Row { name: name.to_owned(), target, rounds: vec![figures] }),
        }
    }

    /// Reports a row that has no valid round.
    pub fn void(&mut self, name: &str) {
        println!("| {name} | | | | | | ALL ROUNDS VOID |");
        self.floors_hold = false;
    }

    pub fn print_rows(&mut self) {
        for Row { name, target, rounds } in self.rows.drain(..) {
            let spread = |figure: fn(&[f64; 2]) -> f64| {
                let mut all: Vec<f64> = rounds.iter().map(figure).collect();
                all.sort_by(f64::total_cmp);
                [all[all.len() / 2], all[0], all[all.len() - 1]]
            };
            let (measured, reference) = (digits(spread(|round| round[0])[0]), digits(spread(|round| round[1])[0]));
            let [ratio, least, most] = spread(|round| round[0] / round[1]);
            let Target { goal, floor } = target;
            let result = match (target.reaches(ratio, goal), target.reaches(ratio, floor)) {
                (true, _) => "goal",
                (_, true) => "floor",
                _ => "MISSES THE FLOOR",
            };
            self.floors_hold &= target.reaches(ratio, floor);
            let [ratio, least, most] = [ratio, least, most].map(digits);
            println!("| {name} | {measured} | {reference} | {ratio} ({least}-{most}) | {goal} | {floor} | {result} |");
        }
    }
}

/// At least three significant digits.
fn digits(figure: f64) -> String {
    let decimals = (2.0 - figure.log10().floor()).clamp(0.0, 6.0) as usize;
    format!("{figure:.decimals$}")
}

/// Measures each subject once. The one that goes first changes from round to round.
pub fn alternate<T, R, const N: usize>(round: usize, subjects: &[T; N], mut measure: impl FnMut(&T) -> R) -> [R; N] {
    let mut results = std::array::from_fn(|at| measure(&subjects[(at + round) % N]));
    results.rotate_right(round % N);
    results
}
