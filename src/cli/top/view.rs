//! Draws the screen of `top`.

use super::{ORDERS, PANELS, TopState};
use crate::operator::status::{describe, summary, verdict};
use crate::operator::tables::{self, hit_ratio};
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style, Stylize};
use ratatui::text::{Line, Span};
use ratatui::widgets::{Paragraph, RenderDirection, Sparkline, Wrap};
use ringcached_report::{ClusterReport, Health, NodeReport, Severity, Traffic};
use ringcached_terminal::numbers;
use ringcached_terminal::output::{self, Format};

const HELP: &str = "\
s            sort the nodes by the next column
Up, Down     scroll through the nodes (Space: the next page of the table)
Tab          show the next table (Shift-Tab: the previous one)
p            pause or resume
q, Esc       quit

Rates and latencies cover the last ten seconds, and hot keys the last five.
A star marks the node you asked. KEYS is the share of all keys that a node
holds. OPS/S and HIT RATIO count the requests that it executes for clients of
any node; P99 is what its own clients see. Wider terminals show more columns.";

/// Draws everything for the size of the terminal.
pub(super) fn draw(frame: &mut Frame<'_>, state: &TopState) {
    let area = frame.area();
    let problems = problems(state);
    let width = usize::from(area.width.max(20));
    // Words that do not fit wrap earlier than single characters would.
    let wrapped = problems.iter().map(|line| line.width().div_ceil(width * 9 / 10));
    let problems_height = wrapped.sum::<usize>().min(usize::from(area.height / 4)) as u16;
    let members = members(state, width);
    let rest = area.height.saturating_sub(problems_height + 7);
    let members_max = if state.shows_help { 0 } else { rest.div_ceil(2) };
    let members_height = (members.len() as u16).min(members_max);
    let lengths = [1, problems_height, 5, members_height].map(Constraint::Length);
    let lengths = lengths.into_iter().chain([Constraint::Fill(1), Constraint::Length(1)]);
    let [head, problems_area, totals, members_area, panel, keys] =
        Layout::vertical(lengths).areas(area);
    frame.render_widget(headline(state), head);
    frame.render_widget(Paragraph::new(problems).wrap(Wrap { trim: false }), problems_area);
    draw_totals(frame, state, totals);
    frame.render_widget(Paragraph::new(members), members_area);
    draw_panel(frame, state, panel);
    let order = ORDERS[state.order].1;
    let pause = if state.is_paused { "PAUSED" } else { "pause" };
    let text = format!("q quit  s sort: {order}  arrows scroll  Tab next table  p {pause}  ? help");
    frame.render_widget(Line::from(text).dim(), keys);
}

fn headline(state: &TopState) -> Line<'static> {
    let report = &state.report;
    let colour = match report.health {
        Health::Healthy => Color::Green,
        Health::Rebalancing => Color::Cyan,
        Health::Degraded => Color::Yellow,
        Health::Critical => Color::Red,
    };
    let verdict = Span::styled(verdict(report.health), tint(state, colour)).bold();
    Line::from(vec![verdict, "  ".into(), summary(report).into()])
}

/// A colour, if the user wants colours.
fn tint(state: &TopState, colour: Color) -> Style {
    if state.has_colours { Style::new().fg(colour) } else { Style::new() }
}

fn problems(state: &TopState) -> Vec<Line<'static>> {
    let error = state.error.as_ref().map(|error| {
        let text = format!("  showing old data: {}", output::escape_invisible(error));
        Line::styled(text, tint(state, Color::Red))
    });
    let problems = state.report.problems.iter().map(|problem| {
        let style = match problem.severity {
            Severity::Notice => Style::new(),
            Severity::Warning => tint(state, Color::Yellow),
            Severity::Critical => tint(state, Color::Red),
        };
        Line::styled(format!("  {}", describe(problem)), style)
    });
    error.into_iter().chain(problems).collect()
}

/// A figure that a chart shows. None if it is missing.
type ChartedFigure = fn(&Traffic) -> Option<f64>;

/// The traffic of all clients with small charts, and the sums of all nodes.
fn draw_totals(frame: &mut Frame<'_>, state: &TopState, area: Rect) {
    let ClusterReport { traffic, .. } = &state.report;
    let [_, labels, charts, sums, reads] = Layout::vertical([Constraint::Length(1); 5]).areas(area);
    let percent = |share: Option<f64>| share.map_or("-".to_owned(), numbers::percent);
    let requests = numbers::thousands(traffic.requests_per_s.round() as u64);
    let p99 = traffic.p99_s.map_or("-".to_owned(), numbers::latency);
    let clients = numbers::binary_bytes(traffic.bytes_per_s.round() as u64);
    let figures: [(&str, String, ChartedFigure); 4] = [
        ("ops/s", requests, |traffic| Some(traffic.requests_per_s)),
        ("hits", percent(hit_ratio(traffic)), hit_ratio),
        ("p99", p99, |traffic| traffic.p99_s),
        ("traffic", format!("{clients}/s"), |traffic| Some(traffic.bytes_per_s)),
    ];
    let columns = Layout::horizontal([Constraint::Fill(1); 4]).spacing(2);
    let labels: [Rect; 4] = columns.areas(labels);
    let charts: [Rect; 4] = columns.areas(charts);
    for ((label, value, figure), (text, chart)) in
        figures.into_iter().zip(labels.into_iter().zip(charts))
    {
        let text_line = vec![format!("{label} ").dim(), value.bold()];
        frame.render_widget(Line::from(text_line), text);
        let values = state.history.iter().map(|it| figure(it).map(|value| (value * 1e6) as u64));
        let newest_right = RenderDirection::RightToLeft;
        let chart_line = Sparkline::default().data(values).direction(newest_right);
        frame.render_widget(chart_line.style(tint(state, Color::Cyan)), chart);
    }
    frame.render_widget(Line::from(sums_of(&state.report)), sums);
    frame.render_widget(Line::from(read_sources(traffic)), reads);
}

/// How many reads were answered by the node that they arrived at, and from which copy.
fn read_sources(traffic: &Traffic) -> String {
    if traffic.reads_per_s <= 0.0 {
        return "local reads -".to_owned();
    }
    let share = |per_s: f64| numbers::percent((per_s / traffic.reads_per_s).clamp(0.0, 1.0));
    let local_per_s = traffic.reads_per_s - traffic.forwarded_reads_per_s;
    format!(
        "local reads {} (primary {}, replica {}, mirror {})  revalidated {}",
        share(local_per_s),
        share(local_per_s - traffic.replica_reads_per_s - traffic.mirror_reads_per_s),
        share(traffic.replica_reads_per_s),
        share(traffic.mirror_reads_per_s),
        share(traffic.revalidated_reads_per_s)
    )
}

fn sums_of(report: &ClusterReport) -> String {
    let nodes = || report.members.iter().filter_map(|member| member.report.as_ref());
    let sum = |part: fn(&NodeReport) -> u64| nodes().map(part).sum::<u64>();
    let used = sum(|node| node.memory.used_bytes);
    let limit = sum(|node| node.memory.limit_bytes);
    let [items, connections] =
        [sum(|node| node.items), sum(|node| node.connections)].map(numbers::thousands);
    let Traffic { errors_per_s, evictions_per_s, .. } = report.traffic;
    format!(
        "errors/s {errors_per_s:.0}  evictions/s {evictions_per_s:.0}  memory {}  items {items}  \
         connections {connections}",
        numbers::part_of_bytes(used, limit)
    )
}

/// The heading and the members below it, from the first one that is not scrolled away.
fn members(state: &TopState, width: usize) -> Vec<Line<'static>> {
    let mut table = tables::members(&state.report);
    table.sort_by(ORDERS[state.order].0);
    let mut lines = lines(&table, width);
    lines.drain(1..=state.scrolled.min(lines.len() - 1));
    lines
}

/// A table with a reversed heading over the whole width.
fn lines(table: &output::TextTable, width: usize) -> Vec<Line<'static>> {
    let lines = table.lines(Format::Table, width).into_iter();
    let mut lines: Vec<Line<'static>> = lines.map(Line::from).collect();
    if let Some(heading) = lines.first_mut() {
        *heading =
            Line::from(format!("{:width$}", heading.to_string())).add_modifier(Modifier::REVERSED);
    }
    lines
}

fn draw_panel(frame: &mut Frame<'_>, state: &TopState, area: Rect) {
    let tabs = PANELS.iter().enumerate().map(|(number, (name, _))| {
        if number == state.panel {
            format!("[{name}]  ").bold()
        } else {
            format!(" {name}   ").dim()
        }
    });
    let mut text = vec![Line::default(), tabs.collect()];
    if state.shows_help {
        text.extend(HELP.lines().map(Line::from));
    } else {
        let table = lines(&PANELS[state.panel].1(&state.report), area.width.into());
        let height = usize::from(area.height).saturating_sub(text.len());
        text.extend(page(table, state.page, height));
    }
    frame.render_widget(Paragraph::new(text), area);
}

/// A table if it fits the height, or else one page of it.
fn page(mut table: Vec<Line<'static>>, number: usize, height: usize) -> Vec<Line<'static>> {
    if table.len() <= height.max(1) {
        return table;
    }
    let rows = table.split_off(1);
    let pages: Vec<_> = rows.chunks(height.saturating_sub(2).max(1)).collect();
    let number = number % pages.len();
    table.extend_from_slice(pages[number]);
    table.push(
        Line::from(format!("page {} of {}: press Space for the next", number + 1, pages.len()))
            .dim(),
    );
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::top::KeyCode;
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;
    use ringcached_report::{ActivityLists, HotKey, MemberReport, Problem};

    fn sample() -> TopState {
        let member = |number: usize| MemberReport {
            node_id: format!("node-{number:02}"),
            health: "alive".to_owned(),
            phase: Some("serving".to_owned()),
            report: Some(NodeReport::default()),
            ..MemberReport::default()
        };
        let hot = HotKey { key: "celebrity".to_owned(), ..HotKey::default() };
        let message = "node-31 is down: other nodes serve its keys. ".repeat(3);
        let report = ClusterReport {
            health: Health::Degraded,
            problems: vec![Problem { message, ..Problem::default() }],
            members: (0..30).map(member).collect(),
            lists: ActivityLists { hot_keys: vec![hot], ..ActivityLists::default() },
            ..ClusterReport::default()
        };
        TopState::new(report, true)
    }

    fn drawn(state: &TopState, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(frame, state)).unwrap();
        terminal.backend().to_string()
    }

    #[test]
    fn all_parts_fit_a_small_terminal() {
        let text = drawn(&sample(), 80, 24);
        for part in ["DEGRADED", "node-31 is down", "ops/s 0", "node-05", "celebrity", "q quit"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert!(!text.contains("node-20"), "{text}");
        for (width, height) in [(1, 1), (20, 5), (300, 100)] {
            drawn(&sample(), width, height);
        }
    }

    #[test]
    fn members_are_scrolled_and_help_replaces_them() {
        let mut state = sample();
        state.scrolled = 29;
        let text = drawn(&state, 80, 24);
        assert!(text.contains("node-29") && !text.contains("node-05"), "{text}");
        state.shows_help = true;
        let text = drawn(&state, 80, 24);
        assert!(text.contains("more columns.") && !text.contains("node-29"), "{text}");
    }

    #[test]
    fn a_long_table_is_shown_page_by_page() {
        let mut state = sample();
        let hot = |number| HotKey { key: format!("hot-{number}"), ..HotKey::default() };
        state.report.lists.hot_keys = (0..8).map(hot).collect();
        let mut seen = String::new();
        for _ in 0..4 {
            seen += &drawn(&state, 80, 24);
            state.press(KeyCode::Char(' ').into());
        }
        assert!(seen.contains("page 1 of"), "{seen}");
        assert!((0..8).all(|number| seen.contains(&format!("hot-{number}"))), "{seen}");
        assert!(!drawn(&state, 80, 60).contains("page"));
    }

    #[test]
    fn old_data_stays_on_screen_when_the_node_stops_answering() {
        let mut state = sample();
        state.error = Some("127.0.0.1:1 does not answer".to_owned());
        let text = drawn(&state, 80, 24);
        assert!(
            text.contains("showing old data: 127.0.0.1:1") && text.contains("node-05"),
            "{text}"
        );
    }
}
