//! The web UI in a real browser, Debian's package `chromium`. `LIVE_PICTURES=FOLDER` keeps screenshots.

mod browser;
mod operations;
mod status;

use browser::Browser;
use live_tests::http::{get, put};
use live_tests::{Cluster, wait};

/// Markup as the reason of an override, and the same URL-encoded.
const TRAP: &str = "<img src=x onerror=document.title='caught'>";
const TRAP_ENCODED: &str = "%3Cimg%20src=x%20onerror=document.title='caught'%3E";

/// Checks that the page fits a phone, and keeps screenshots at phone and desktop width.
fn keep_picture(browser: &mut Browser, name: &str) {
    for (width, height) in [(360, 740), (1280, 900)] {
        browser.resize(width, height);
        assert_eq!(browser.run("document.documentElement.scrollWidth"), width, "{name}");
        if let Some(folder) = std::env::var_os("LIVE_PICTURES") {
            let file = std::path::Path::new(&folder).join(format!("{name}-{width}.png"));
            std::fs::write(file, browser.picture()).expect("written");
        }
    }
}

fn press(browser: &mut Browser, label: &str) {
    wait(label, || {
        let pressed = browser.run(&format!(
            "[...document.querySelectorAll('button')].filter((button) => button.checkVisibility() && button.innerText === '{label}')
                .slice(0, 1).map((button) => button.click()).length"
        ));
        if pressed == 1 { Ok(()) } else { Err("no such button".to_owned()) }
    });
}

fn press_and_confirm(browser: &mut Browser, label: &str) {
    press(browser, label);
    press(browser, "Confirm");
}

fn wait_for_text(browser: &mut Browser, texts: &[&str]) {
    wait("the page", || {
        let shown = browser.run("document.body?.innerText").as_str().unwrap_or_default().to_owned();
        if texts.iter().all(|text| shown.contains(text)) {
            Ok(())
        } else {
            Err(format!("{texts:?} in {shown}"))
        }
    });
}

#[test]
#[ignore = "needs Chromium"]
fn the_page_shows_the_cluster_and_never_runs_user_text() {
    let cluster = Cluster::start_placed(3, |number, agent| {
        let zone = ["east", "west"][number % 2].to_owned();
        agent.flags = vec!["--zone".to_owned(), zone, "--meta".to_owned(), format!("note={TRAP}")];
    });
    let order = format!("/v1/operator/autopilot/cordon?server=n2&by=night%20shift&why={TRAP_ENCODED}");
    assert_eq!(put(&cluster.agents[0].url(&order), b"").map(|answer| answer.status), Ok(200));

    let mut browser = Browser::start();
    browser.resize(1280, 900);
    // Any server will do.
    browser.visit(&cluster.agents[cluster.follower()].url("/ui/"));
    let said = format!("Cordoned by night shift: {TRAP}");
    wait_for_text(&mut browser, &["All is well: failure tolerance is 1", "Zone east", "n1", "leader", &said]);
    assert_eq!(browser.run("document.querySelectorAll('main img, main script').length"), 0);
    assert_ne!(browser.run("document.title"), "caught");
    keep_picture(&mut browser, "cordoned");

    // The policy refuses even what would get into the page as markup.
    browser.run(&format!("document.querySelector('noscript').insertAdjacentHTML('afterend', `{TRAP}`)"));

    press(&mut browser, "Uncordon");
    wait_for_text(&mut browser, &["Uncordoned n2."]);
    let orders = get(&cluster.agents[0].url("/v1/operator/autopilot/orders")).expect("an answer").json();
    assert_eq!(orders["Cordoned"], serde_json::json!([]));
    assert_ne!(browser.run("document.title"), "caught");
}
