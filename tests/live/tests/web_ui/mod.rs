//! The web UI in a real browser, Debian's package `chromium`. `LIVE_PICTURES=DIR` keeps screenshots.

mod browser;
mod operations;
mod status;

use browser::Browser;
use live_tests::http::{get, put};
use live_tests::{Cluster, wait_for};
use serde_json::Value;

/// Markup to inject as the reason for a cordon, and its URL-encoded form.
const MARKUP: &str = "<img src=x onerror=document.title='caught'>";
const MARKUP_ENCODED: &str = "%3Cimg%20src=x%20onerror=document.title='caught'%3E";

/// Checks that the page fits a phone, and keeps screenshots at phone and desktop width.
fn check_layout(browser: &mut Browser, name: &str) {
    for (width, height) in [(360, 740), (1280, 900)] {
        browser.resize(width, height);
        assert_eq!(browser.run("document.documentElement.scrollWidth"), width, "{name}");
        if let Some(dir) = std::env::var_os("LIVE_PICTURES") {
            let file = std::path::Path::new(&dir).join(format!("{name}-{width}.png"));
            std::fs::write(file, browser.screenshot()).expect("failed to write the file");
        }
    }
}

fn press(browser: &mut Browser, label: &str) {
    wait_for(label, || {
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

fn get_overrides(cluster: &Cluster) -> Value {
    let url = cluster.agents[1].url("/v1/operator/autopilot/orders");
    wait_for("the overrides", || get(&url)?.ok()).parse().expect("JSON")
}

fn page_text(browser: &mut Browser) -> String {
    browser.run("document.body?.innerText").as_str().unwrap_or_default().to_owned()
}

fn wait_for_text(browser: &mut Browser, texts: &[&str]) {
    wait_for("the page", || {
        let shown = page_text(browser);
        if texts.iter().all(|text| shown.contains(text)) {
            Ok(())
        } else {
            Err(format!("{texts:?} in {shown}"))
        }
    });
}

#[test]
#[ignore = "needs Chromium"]
fn page_shows_cluster_and_escapes_user_text() {
    let cluster = Cluster::start_with(3, |number, agent| {
        let zone = ["east", "west"][number % 2].to_owned();
        agent.flags = vec!["--zone".to_owned(), zone, "--meta".to_owned(), format!("note={MARKUP}")];
    });
    let cordon = format!("/v1/operator/autopilot/cordon?server=n2&by=night%20shift&why={MARKUP_ENCODED}");
    wait_for("the cordon", || put(&cluster.agents[0].url(&cordon), b"")?.ok());

    let mut browser = Browser::start();
    browser.resize(1280, 900);
    // Any server will do.
    browser.visit(&cluster.agents[cluster.follower()].url("/ui/"));
    let cordon_text = format!("Cordoned by night shift: {MARKUP}");
    wait_for_text(
        &mut browser,
        &["All is well: failure tolerance is 1", "Zone east", "n1", "leader", &cordon_text],
    );
    assert_eq!(browser.run("document.querySelectorAll('main img, main script').length"), 0);
    assert_ne!(browser.run("document.title"), "caught");
    check_layout(&mut browser, "cordoned");

    // The content security policy blocks the script even if the markup gets into the page.
    browser.run(&format!("document.querySelector('noscript').insertAdjacentHTML('afterend', `{MARKUP}`)"));

    press(&mut browser, "Uncordon");
    wait_for_text(&mut browser, &["Uncordoned n2."]);
    let overrides = get_overrides(&cluster);
    assert_eq!(overrides["Cordoned"], serde_json::json!([]));
    assert_ne!(browser.run("document.title"), "caught");
}
