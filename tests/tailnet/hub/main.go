// Command hub is the coordination server, DERP relay and STUN server of a test tailnet.
//
// Run it in a network namespace with no route out. State is kept in memory.
// Besides Tailscale's own endpoints it serves:
//
//	GET  /generate_204                                   readiness
//	POST /test/expire                                    expire every node key
//	POST /test/key-expiry?in=240h                        let every node key expire after a duration
//	POST /test/service?name=svc:db&ip=ADDRESS&host=NAME  route a Tailscale Service to one host
package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"flag"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"time"

	"tailscale.com/derp/derpserver"
	"tailscale.com/net/stunserver"
	"tailscale.com/tailcfg"
	"tailscale.com/tstest/integration/testcontrol"
	"tailscale.com/types/key"
)

const (
	controlPort = "9911"
	derpPort    = 8443
	stunPort    = 3478
	domain      = "test.ts.net"
)

func main() {
	ip := flag.String("ip", "", "address of the hub on the test network")
	flag.Parse()

	control := &testcontrol.Server{
		DERPMap:          serveRelay(*ip),
		ExplicitBaseURL:  "http://" + net.JoinHostPort(*ip, controlPort),
		MagicDNSDomain:   domain,
		DNSConfig:        &tailcfg.DNSConfig{Proxied: true, Domains: []string{domain}},
		TagOwners:        map[string][]string{},
		AllOnline:        true,
		AllNodesSameUser: true,
	}
	mux := http.NewServeMux()
	mux.Handle("/", control)
	mux.HandleFunc("POST /test/expire", func(http.ResponseWriter, *http.Request) {
		// A daemon with an expired key may keep its tunnels up. As on a real tailnet, its peers must drop it.
		for _, node := range control.AllNodes() {
			node.Expired = true
			control.UpdateNode(node)
		}
		control.SetExpireAllNodes(true)
	})
	mux.HandleFunc("POST /test/key-expiry", func(w http.ResponseWriter, r *http.Request) {
		lifetime, err := time.ParseDuration(r.FormValue("in"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		for _, node := range control.AllNodes() {
			node.KeyExpiry = time.Now().Add(lifetime)
			control.UpdateNode(node)
		}
	})
	mux.HandleFunc("POST /test/service", func(w http.ResponseWriter, r *http.Request) {
		address, err := netip.ParseAddr(r.FormValue("ip"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		routeService(control, tailcfg.ServiceName(r.FormValue("name")), address, r.FormValue("host"))
	})
	log.Fatal(http.ListenAndServe(net.JoinHostPort(*ip, controlPort), mux))
}

// serveRelay starts DERP and STUN, and returns the map that points nodes at them.
func serveRelay(ip string) *tailcfg.DERPMap {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(ip), Port: derpPort})
	if err != nil {
		log.Fatal(err)
	}
	relay := httptest.NewUnstartedServer(derpserver.Handler(derpserver.New(key.NewNode(), log.Printf)))
	relay.Listener.Close()
	relay.Listener = listener
	relay.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){}
	relay.StartTLS()

	stun := stunserver.New(context.Background())
	if err := stun.Listen(netip.AddrPortFrom(netip.MustParseAddr(ip), stunPort).String()); err != nil {
		log.Fatal(err)
	}
	go stun.Serve()

	node := &tailcfg.DERPNode{
		Name: "1a", RegionID: 1, HostName: ip, IPv4: ip, IPv6: "none",
		DERPPort: derpPort, STUNPort: stunPort, InsecureForTests: true,
	}
	return &tailcfg.DERPMap{
		OmitDefaultRegions: true,
		Regions: map[tailcfg.DERPRegionID]*tailcfg.DERPRegion{
			1: {RegionID: 1, RegionCode: "test", Nodes: []*tailcfg.DERPNode{node}},
		},
	}
}

// routeService lets every node host the Service, and routes its address to one of them.
// Tailscale's own servers choose that host; here the caller does.
func routeService(control *testcontrol.Server, name tailcfg.ServiceName, address netip.Addr, host string) {
	mapping, _ := json.Marshal(tailcfg.ServiceIPMappings{name: {address}})
	for _, node := range control.AllNodes() {
		control.SetNodeCapMap(node.Key, tailcfg.NodeCapMap{
			tailcfg.NodeAttrServiceHost: {tailcfg.RawMessage(mapping)},
		})
		var routes []netip.Prefix
		if strings.HasPrefix(node.Name, host+".") {
			routes = append(routes, netip.PrefixFrom(address, address.BitLen()))
		}
		control.SetSubnetRoutes(node.Key, routes)
	}
}
