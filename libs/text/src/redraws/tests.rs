//! Tests of `TailScreen`, with the byte sequences that progress bars write.

use super::*;

fn shown(lines: usize, chunks: &[&[u8]]) -> String {
    let mut screen = TailScreen::new(lines, 100);
    chunks.iter().for_each(|chunk| screen.push(chunk, &()));
    let bytes: Vec<u8> = screen.finish().into_iter().flat_map(|line| line.bytes).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn bars_keep_their_last_state_wherever_chunks_are_split() {
    for (log, expected) in [
        ("a\n\nb", "a\n\nb"),
        ("a\r\nb\r\r\n", "a\nb\n"),
        ("start\n\r 1%|█\r99%|██\nError\n", "start\n99%|██\nError\n"),
        ("10%\r20%\r", "20%"),
        ("\r10%\r20%Traceback\nError\n", "20%Traceback\nError\n"),
        // `tqdm.write` clears the bar, prints and draws the bar again.
        ("\r10%\r   \rnote\n\r10%\r20%", "note\n20%"),
        // Nested bars: the inner one is drawn a line further down, and erased when it closes.
        ("\ro1\n\ri1\x1b[A\n\ri2\x1b[A\ro2", "o2\ni2"),
        ("\ro1\n\ri1\x1b[A\n\r  \x1b[A\ro2\ndone\n", "o2\ndone\n"),
        ("\ro1\n\ri1\x1b[ATraceback\nError\n", "o1\ni1\nTraceback\nError\n"),
        // Another process fails between the two halves of a redraw.
        ("\ro1\n\ri1\nError\n\x1b[A\ro2", "o1\ni1\nError\no2"),
        ("a1\nb1\r\x1b[2K\x1b[1A\x1b[2Ka2\nb2\n", "a2\nb2\n"),
        ("\r1\x1b[G2\r\x1b[?25h\x1b[0m", "2"),
        ("\x1b[31mred\x1b[0m\x1b(B\n", "\x1b[31mred\x1b[0m\x1b(B\n"),
        ("\x1b[999A\x1b[999Bx\x1b[1\ny", "x\ny"),
    ] {
        let log = log.as_bytes();
        for cut in 0..=log.len() {
            assert_eq!(shown(9, &[&log[..cut], &log[cut..]]), expected, "cut at {cut}");
        }
    }
}

#[test]
fn crlf_and_colours_are_no_redraws() {
    let mut screen = TailScreen::new(9, 100);
    screen.push(b"a\r", &());
    screen.push(b"\n\x1b[31mb\x1b[0m\r\n", &());
    assert!(!screen.has_redraws());
    screen.push(b"1\r2", &());
    assert!(screen.has_redraws());
}

#[test]
fn lines_around_a_long_nested_bar_survive_in_bounded_memory() {
    let bars = "\router\n\rinner\x1b[A".repeat(10_000);
    let chunks: [&[u8]; 3] = [b"old\nbefore\n", bars.as_bytes(), b"Error\n"];
    assert_eq!(shown(4, &chunks), "before\nouter\ninner\nError\n");

    let mut screen = TailScreen::new(2, 100);
    screen.push(("x".repeat(1_000) + "\n").repeat(1_000).as_bytes(), &());
    assert!(screen.rows.len() <= 2 + SPARE_LINES);
    assert!(screen.rows.iter().all(|row| row.line.bytes.len() <= 201));
}
