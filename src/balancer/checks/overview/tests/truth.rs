//! The true state of a service, and what its clients get. It is the oracle, so it uses no code of the product.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Server {
    Healthy,
    /// It returns errors, to its check and to clients.
    Unready,
    Dead,
    /// Its check, on another port, passes.
    PortClosed,
    /// Its check passes and it accepts connections, but it answers no client.
    Frozen,
    /// It serves, but the port of its check is closed.
    CheckClosed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    Missing,
    CannotRun,
    Readiness,
    /// The first server is the primary, and the others are replicas.
    Primary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Router {
    Busy,
    /// Its last clients came while all was well.
    Idle,
    Unused,
    /// It has clients, but a firewall lets it reach only this many servers.
    Reaching(usize),
}

#[derive(Debug, Clone)]
pub(super) struct World {
    pub(super) servers: Vec<Server>,
    pub(super) drained: Vec<usize>,
    pub(super) check: Check,
    pub(super) routers: [Router; 2],
    /// A firewall has always kept the controllers from the ports that clients use.
    pub(super) blocks_probes: bool,
}

impl Server {
    pub(super) const fn accepts(self) -> bool {
        !matches!(self, Self::Dead | Self::PortClosed)
    }

    const fn serves(self) -> bool {
        matches!(self, Self::Healthy | Self::CheckClosed)
    }

    pub(super) const fn answers_check(self) -> bool {
        !matches!(self, Self::Dead | Self::CheckClosed)
    }
}

impl Router {
    pub(super) const fn has_clients(self) -> bool {
        !matches!(self, Self::Idle | Self::Unused)
    }
}

impl World {
    pub(super) fn all() -> Vec<Self> {
        use Router::{Busy, Idle, Reaching, Unused};
        use Server::{CheckClosed, Dead, Frozen, Healthy, PortClosed, Unready};
        let states = [Healthy, Unready, Dead, PortClosed, Frozen, CheckClosed];
        let fleets = [
            [Busy, Busy],
            [Busy, Idle],
            [Busy, Unused],
            [Reaching(1), Busy],
            [Reaching(0), Busy],
            [Reaching(0), Idle],
            [Reaching(0), Unused],
        ];
        let mut all = Vec::new();
        for servers in states
            .into_iter()
            .flat_map(|first| states.map(|second| [first, second, Healthy]))
        {
            for check in [Check::Missing, Check::CannotRun, Check::Readiness, Check::Primary] {
                for routers in fleets {
                    for (drained, blocks_probes) in [(vec![2], false), (vec![2], true), (vec![], false)] {
                        all.push(Self {
                            servers: servers.to_vec(),
                            drained,
                            check,
                            routers,
                            blocks_probes,
                        });
                    }
                }
            }
        }
        // Nothing but a check can see errors, so without one they are beyond any promise.
        all.retain(|world| world.is_checked() || !world.servers.contains(&Unready));
        all
    }

    pub(super) const fn is_checked(&self) -> bool {
        matches!(self.check, Check::Readiness | Check::Primary)
    }

    pub(super) fn passes(&self, at: usize) -> bool {
        let server = self.servers[at];
        server.answers_check() && server != Server::Unready && (self.check != Check::Primary || at == 0)
    }

    pub(super) fn listed(&self) -> Vec<usize> {
        (0..self.servers.len())
            .filter(|at| self.check == Check::Primary || !self.drained.contains(at))
            .collect()
    }

    pub(super) fn connects(&self, router: Router, at: usize) -> bool {
        self.servers[at].accepts() && !matches!(router, Router::Reaching(count) if at >= count)
    }

    /// The servers that the clients of a router try. They go on to failing ones only if no passing one connects.
    pub(super) fn tried(&self, router: Router) -> Vec<usize> {
        if self.check == Check::Primary {
            return vec![0];
        }
        let mut passing = self.listed();
        passing.retain(|at| !self.is_checked() || self.passes(*at));
        if passing.iter().any(|at| self.connects(router, *at)) {
            passing
        } else {
            self.listed()
        }
    }

    /// The servers at which they end. A router soon prefers those that answer.
    pub(super) fn reached(&self, router: Router) -> Vec<Server> {
        let connected = self.tried(router).into_iter().filter(|at| self.connects(router, *at));
        let mut reached: Vec<_> = connected.map(|at| self.servers[at]).collect();
        if reached.iter().any(|server| *server != Server::Frozen) {
            reached.retain(|server| *server != Server::Frozen);
        }
        reached
    }

    pub(super) fn serves_all(&self, router: Router) -> bool {
        self.serves_some(router) && self.reached(router).into_iter().all(Server::serves)
    }

    pub(super) fn serves_some(&self, router: Router) -> bool {
        self.reached(router).into_iter().any(Server::serves)
    }

    /// The operator drains a server, and then stops it.
    pub(super) fn without(&self, at: usize) -> Self {
        let mut after = self.clone();
        after.drained.push(at);
        after.servers[at] = Server::Dead;
        after
    }
}
