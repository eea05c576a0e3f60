//! The login and logout handlers in `docs/sessions.md`.

use axum::body::Body;
use axum::extract::Path;
use axum::http::{Request, StatusCode};
use axum::{Router, routing::post};
use dd_extension::StoreConfig;
use dd_extension::tower::Sessions;
use dd_testkit::TestCluster;
use tower::ServiceExt;
use tower_sessions::{Session, SessionManagerLayer, SessionStore};

use crate::warnings::Warnings;

const FAILED: StatusCode = StatusCode::SERVICE_UNAVAILABLE;

async fn login(session: Session, Path(user): Path<String>) -> Result<(), StatusCode> {
    // Check the user's password here. Then end any earlier session, to get a new session ID.
    logout(session.clone()).await?;
    session.insert("user", user).await.or(Err(FAILED))
}

async fn logout(session: Session) -> Result<(), StatusCode> {
    // Without a cookie, there is nothing to flush, and `tower-sessions` would log a warning.
    if session.id().is_some() {
        session.flush().await.or(Err(FAILED))?;
    }
    Ok(())
}

#[test]
fn the_guide_shows_these_handlers() {
    let guide = include_str!("../../../docs/sessions.md");
    let handlers = guide.find("async fn login(").unwrap()..guide.find("async fn me(").unwrap();
    assert!(include_str!("login_recipe.rs").contains(&guide[handlers]));
}

#[tokio::test(start_paused = true)]
async fn each_login_gets_a_new_session_without_a_warning() {
    let cluster = TestCluster::start(StoreConfig::default()).await;
    let store = cluster.store("a");
    let warnings = Warnings::containing("session");
    let _logging = tracing::subscriber::set_default(warnings.clone());
    let app = Router::new()
        .route("/login/{user}", post(login))
        .route("/logout", post(logout))
        .layer(SessionManagerLayer::new(Sessions::new(&store)));
    // Returns the new cookie.
    let send = async |path: &str, cookie: &str| {
        let request = Request::post(path).header("cookie", cookie);
        let response = app.clone().oneshot(request.body(Body::empty()).unwrap());
        let response = response.await.unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let cookie = response.headers().get("set-cookie");
        let cookie = cookie.and_then(|it| it.to_str().unwrap().split(';').next());
        cookie.unwrap_or_default().to_owned()
    };
    assert_eq!(send("/logout", "").await, "");
    let first = send("/login/ann", "").await;
    let second = send("/login/ann", &first).await;
    assert_ne!(first, second);
    let exists = async |cookie: &str| {
        let id = cookie.strip_prefix("id=").unwrap().parse().unwrap();
        Sessions::new(&store).load(&id).await.unwrap().is_some()
    };
    assert!(!exists(&first).await && exists(&second).await);
    send("/logout", &second).await;
    assert!(!exists(&second).await);
    assert_eq!(*warnings.0.lock().unwrap(), [""; 0]);
}
