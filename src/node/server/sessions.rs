//! Creates the sessions of a server, and the state that they share.

use super::bind::BoundListeners;
use crate::clock;
use crate::observe::connections::ConnectionLines;
use crate::observe::log::Log;
use crate::peer_server::lane;
use crate::router::Router;
use crate::session::Session;
use crate::settings::write_ack::WriteAck;
use crate::shared::{RefreshCertificates, Shared, ShutdownMode};
use ringcached_connections::{ConnectionRecord, HandlerFactory, ServerHandle, Stop};
use ringcached_credentials::Tls;
use ringcached_links::{Lane, PeerCertificates};
use ringcached_ring::NodeId;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tracing::warn;

/// Creates the sessions of one worker, and runs the lane of the worker for other nodes.
pub(crate) struct SessionFactory {
    shared: Arc<Shared>,
    worker: usize,
    router: Rc<Router>,
    lane: Option<oneshot::Receiver<Lane>>,
}

impl SessionFactory {
    pub(crate) fn new(
        shared: &Arc<Shared>,
        worker: usize,
        lane: Option<oneshot::Receiver<Lane>>,
    ) -> Self {
        let router = Rc::new(Router::new(shared, worker));
        Self { shared: Arc::clone(shared), worker, router, lane }
    }
}

impl HandlerFactory for SessionFactory {
    type Handler = Session;

    fn create(&mut self, record: &Arc<ConnectionRecord>) -> Session {
        Session::of_client(&self.router, Some(record))
    }

    fn background_task(&mut self) -> Pin<Box<dyn Future<Output = ()>>> {
        let lane = self.lane.take();
        let shared = Arc::clone(&self.shared);
        let worker = self.worker;
        let timers = Rc::clone(self.router.rpc().timers());
        Box::pin(async move {
            spawn_local(async move { timers.run(clock::now).await });
            spawn_local(Arc::clone(&shared).keep_beating(worker));
            let Some(lane) = lane else { return };
            // The sender is dropped if the node ends before another node joins it.
            if let Ok(lane) = lane.await {
                lane::serve(lane, shared, worker).await;
            }
        })
    }
}

/// Connects the state that all sessions share to the listeners, the certificates and the log.
pub(crate) fn shared(
    mut shared: Shared,
    server: &ServerHandle,
    tls: Option<Arc<Tls>>,
    certificates: Option<Arc<PeerCertificates>>,
    bound: &BoundListeners,
    cluster: Option<(NodeId, WriteAck)>,
    log: Option<Arc<Log>>,
) -> Arc<Shared> {
    if let Some((me, write_ack)) = cluster {
        shared = shared.joinable(me, write_ack);
    }
    shared.log = log;
    shared.buffers = Arc::clone(&server.budget);
    shared.listener_rights.clone_from(&bound.rights);
    shared.address = bound.advertised();
    shared.connections = Some(ConnectionLines {
        server: server.clone(),
        tls: tls.clone(),
        peers: certificates.clone(),
    });
    shared.on_refresh_certificates = certificate_refresher(tls, certificates);
    let stopper = server.stopper.clone();
    shared.on_shutdown = Box::new(move |shutdown_mode| {
        stopper.stop(match shutdown_mode {
            ShutdownMode::Now => Stop::Now,
            ShutdownMode::Graceful => Stop::Graceful,
        });
    });
    let shared = Arc::new(shared);
    // The shared state owns the connection registry, so the registry may hold only a weak reference
    // back.
    let weak_shared = Arc::downgrade(&shared);
    server.registry.on_event(move |event| {
        if let Some(shared) = weak_shared.upgrade() {
            shared.report_connection_event(event);
        }
    });
    shared
}

/// The function that reloads all certificates, or none without certificates. If a new certificate
/// is invalid, all old ones stay, and the error is logged.
fn certificate_refresher(
    tls: Option<Arc<Tls>>,
    peers: Option<Arc<PeerCertificates>>,
) -> Option<RefreshCertificates> {
    if tls.is_none() && peers.is_none() {
        return None;
    }
    Some(Box::new(move || {
        let peers = peers.as_deref().map(PeerCertificates::renewal).transpose();
        let tls = tls.as_deref().map(Tls::renewal).transpose();
        let renewals = tls.and_then(|tls| Ok((tls, peers?)));
        if let Err(error) = &renewals {
            warn!("refresh_certs: keeping the old certificates: {error}");
        }
        renewals.is_ok_and(|(tls, peers)| {
            if let Some(renew) = tls {
                renew();
            }
            if let Some(renew) = peers {
                renew();
            }
            true
        })
    }))
}
