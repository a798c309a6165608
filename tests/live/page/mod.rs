//! The web UI in a real browser, Debian's package `chromium`. `LIVE_PICTURES=FOLDER` keeps screenshots.

mod browser;
mod status;

use browser::Browser;
use live_tests::http::{get, put};
use live_tests::{Cluster, wait};

/// What somebody might write as the reason of an order, and the same in a URL.
const TRAP: &str = "<img src=x onerror=document.title='caught'>";
const TRAP_ENCODED: &str = "%3Cimg%20src=x%20onerror=document.title='caught'%3E";

fn keep_picture(browser: &mut Browser, name: &str) {
    if let Some(folder) = std::env::var_os("LIVE_PICTURES") {
        let picture = browser.picture();
        std::fs::write(std::path::Path::new(&folder).join(name), picture).expect("written");
    }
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
fn the_page_shows_the_cluster_takes_orders_and_runs_nothing_that_users_wrote() {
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
    wait_for_text(
        &mut browser,
        &["All is well: one voter may fail", "Zone east", "n1", "leads", &said, "Nothing is to be done."],
    );
    assert_eq!(browser.run("document.querySelectorAll('main img, main script').length"), 0);
    assert_ne!(browser.run("document.title"), "caught");
    keep_picture(&mut browser, "wide.png");

    browser.resize(360, 740);
    assert_eq!(browser.run("document.documentElement.scrollWidth"), 360, "it fits a phone");
    keep_picture(&mut browser, "narrow.png");

    // The policy refuses even what would get into the page as markup.
    browser.run(&format!("document.querySelector('noscript').insertAdjacentHTML('afterend', `{TRAP}`)"));

    browser.run("document.getElementById('hand').open = true");
    let press = "[...document.querySelectorAll('button')].find((button) => button.innerText === 'Lift cordon').click()";
    browser.run(press);
    wait_for_text(&mut browser, &["The order for n2 is lifted."]);
    let orders = get(&cluster.agents[0].url("/v1/operator/autopilot/orders")).expect("an answer").json();
    assert_eq!(orders["Cordoned"], serde_json::json!([]));
    keep_picture(&mut browser, "orders.png");
    assert_ne!(browser.run("document.title"), "caught");
}
