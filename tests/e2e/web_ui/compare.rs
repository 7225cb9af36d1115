//! The steps that test the Compare and Sweep screens, on the runs that [`super::runs`] creates.

use super::WebUi;

/// Starts on the comparison of `fit-2` (`lr` 10) and `fit-3` (`lr` 1).
pub(super) fn compare_runs(ui: &mut WebUi) {
    ui.wait_for_texts(".field-title .truncate", &["lr", "loss"]);
    ui.wait_for_texts("td.numeric", &["20", "2"]);
    ui.click_text("button", "Best");
    ui.wait_for_texts("td.numeric", &["10", "1"]);
    ui.wait_for_texts(".winner", &["1"]);
    ui.click_text("button", "All (2)");
    ui.wait_for_texts(".field-title .truncate", &["lr", "seed", "loss"]);

    ui.wait_for_texts(".panel .chart-legend .truncate", &["fit-2", "fit-3"]);
    // Both curves are on the canvas, in their own colours.
    ui.wait_until(
        "((canvas, style) => {
            const { data } = canvas.getContext('2d').getImageData(0, 0, canvas.width, canvas.height);
            const pixels = new Set(new Uint32Array(data.buffer));
            const pixel = (hex) => parseInt('ff' + hex.match(/\\w\\w/g).reverse().join(''), 16);
            return [0, 1].every((index) => pixels.has(pixel(style.getPropertyValue('--series-' + index))));
        })(document.querySelector('.panel canvas'), getComputedStyle(document.body))",
    );
    ui.click(".chart-cursor");
    ui.press("ArrowRight");
    ui.wait_for_texts(".chart-tooltip .number", &["100", "10"]);
    ui.click("[aria-label='Show the curves of fit-2']");
    ui.click(".chart-cursor");
    ui.press("ArrowLeft");
    ui.wait_for_texts(".chart-tooltip .number", &["2"]);

    ui.drag(".chart-cursor", (0.25, 0.5), (0.75, 0.5));
    ui.wait_for_route("zoom=2..7");
    ui.click_text("button", "Log");
    ui.click_text("button", "Elapsed");
    ui.wait_for_route("y=log&x=elapsed");
    ui.fill("[aria-label='Search metrics']", "accuracy");
    ui.wait_for_text("No metric matches");
    ui.assert_harmless();

    ui.go("/compare?runs=fit-99,fit-3");
    ui.wait_for_texts(".compared-run b", &["fit-3"]);
    ui.click("[role=alert] button");
    ui.wait_for_route("runs=fit-3");
    ui.go("/compare");
    ui.go("/compare?runs=fit-99");
    ui.wait_for_element("[role=alert]");
    ui.go("/compare");
    ui.wait_for_text("No runs to compare");
}

pub(super) fn explore_sweep(ui: &mut WebUi) {
    ui.go("/sweeps/tune-1/search");
    ui.wait_for_text("3 of 3");
    ui.wait_for_texts("tbody td.numeric b", &["8", "10", "12"]);
    assert_eq!(ui.count(".parallel-lines path"), 3);
    ui.wait_for_text("Score (loss)");
    assert_eq!(ui.texts("td.scored-at"), ["its last value"; 3]);
    // The last and the best value follow the score.
    assert_eq!(ui.texts("tbody td:nth-child(6)"), ["8", "10", "12"]);
    assert_eq!(ui.texts("tbody td:nth-child(7)"), ["4", "5", "6"]);
    // The upper part of the axis of `lr` has the values 5 and 6.
    ui.drag(".brush-area", (0.5, 0.01), (0.5, 0.7));
    ui.wait_for_route("range=params.lr:");
    ui.wait_for_texts("tbody td.numeric b", &["10", "12"]);
    ui.click("[aria-label='Select all']");
    ui.click(".compare-selected");
    ui.wait_for_texts(".compared-table td.numeric", &["10", "12"]);
    ui.value("history.back()");
    ui.wait_for_texts("tbody td.numeric b", &["10", "12"]);
    ui.click_text(".tabs a", "Curves");
    ui.wait_until("document.querySelectorAll('.chart-legend > span').length === 3");
    ui.click_text(".tabs a", "Trials");
    ui.wait_for_element("tbody tr");
    ui.assert_harmless();
}
